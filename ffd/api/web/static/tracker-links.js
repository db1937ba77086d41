// Find the W&B and MLflow runs that an item's log announces, by the rules of ffd/client/tracker_links.py.

import { get, url } from "./api.js";
import { terminalLine } from "./format.js";

const WINDOW_BYTES = 128 << 10; // read from each end of the log
const MAX_LINE_CHARS = 2_000;
const MAX_LINKS = 20;
const ANNOUNCEMENT = /^View run (?:.* )?at:? (https?):\/\/(\S+?)\.?(?: \[repeated \d+x across cluster\].*)?\s*$/;
const SERVER = String.raw`^(?:[\w.-]+|\[[0-9A-Fa-f:]+\])(?::\d{1,5})?(?:/[\w.~%-]+)*`;
const MLFLOW = new RegExp(String.raw`${SERVER}/(?:#|ml)/experiments/[\w-]+/runs/[\w-]+$`);
const WANDB = new RegExp(String.raw`${SERVER}/runs/[\w.~%=+&$@-]+$`);
const WORKSPACE = /^(?:workspace|o)=[\w.~%-]+$/; // Other query parameters can be credentials.

/** Return the URLs of the runs that `text` announces, without credentials. @param {string} text */
export function parseLinks(text) {
  return text.split(/[\r\n]/).slice(0, -1).flatMap((line) => {
    const start = line.lastIndexOf("View run ");
    const match = start >= 0 && line.length - start <= MAX_LINE_CHARS && ANNOUNCEMENT.exec(terminalLine(line.slice(start)));
    const parts = match && /^(.*)(\/runs\/[^?]*)\??(.*)$/.exec(match[2]);
    if (!match || !parts) return [];
    const address = parts[1].split("@").at(-1) + parts[2];
    const query = parts[3].split("&").filter((each) => WORKSPACE.test(each)).join("&");
    const isRun = MLFLOW.test(address) || (WANDB.test(address) && line.slice(0, start).includes("wandb"));
    return isRun ? [`${match[1]}://${address}${query && `?${query}`}`] : [];
  });
}

/** Search the latest attempt's log of the first replica that is no service. @param {number} run @param {Api.ItemPage} page @param {AbortSignal} signal */
export async function readLinks(run, { task, item, roles = [] }, signal) {
  const rank = roles.find((role) => !role.is_service)?.first_rank;
  /** @type {(offset: number) => Promise<Api.LogPiece>} */
  const read = (offset) => get(url`workflows/${run}/logs`, { task, item, rank, offset, limit_bytes: WINDOW_BYTES }, signal);
  const head = await read(0);
  const pieces = head.eof ? [head] : [head, await read(-WINDOW_BYTES)];
  return [...new Set(pieces.flatMap((piece) => parseLinks(piece.text)))].slice(0, MAX_LINKS);
}
