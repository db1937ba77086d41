// List and download artifacts. Their bytes only become a saved file or an image, so no HTML or SVG script can run here.

import { get, messageOf, request, url } from "./api.js";
import { h } from "./dom.js";
import * as format from "./format.js";
import { imageGallery, MAX_IMAGE_BYTES } from "./images.js";
import { href } from "./router.js";
import { card, link, note, openDialog, table, toast } from "./widgets.js";

/** @typedef {{run: number, task: string, item: number, name: string, uri: string, size?: number, sha256?: string, remark?: string}} Artifact */
/** A file of an artifact. Its path is empty if it is the whole artifact. @typedef {{path: string, size: number, read: () => Promise<Blob[]>}} Entry */

const MAX_DOWNLOAD_BYTES = 2 ** 31; // The browser holds a whole file before it saves it.
const MAX_VERIFIED_BYTES = 2 ** 28;
const MAX_LISTED_FILES = 500;
const MAX_SEARCHED_COUNT = 50; // of the artifacts that are searched for images
const MAX_SEARCHED_BYTES = 2 ** 26; // of all stored artifacts that are searched, because their files share blobs
const IMAGE_NAME = /\.(png|jpe?g|gif|webp|svg)$/i;
const READABLE_URI = /^(ffd:\/)?\//;
const MANIFEST_START = '{"ffd_manifest":';

/** The images that were shown last. A page that refreshes does not read them again. */
let shown = { key: "", gallery: h("div") };

/** @param {number} run @param {string} task @param {number} item @param {Record<string, any>} [outputs] @returns {Artifact[]} */
function artifactsIn(run, task, item, outputs = {}) {
  return Object.entries(outputs)
    .filter(([, value]) => typeof value?.uri === "string")
    .map(([name, { uri, size, sha256 }]) => ({ run, task, item, name, uri, size, sha256 }));
}

/** @param {import("./run-data.js").RunData} data */
export function artifactsOfRun({ run, tasks }) {
  const artifacts = tasks.flatMap((task) => (task.fanout ? [] : artifactsIn(run.id, task.name, 0, task.outputs)));
  const others = tasks.filter((task) => task.fanout || task.state === "failed").slice(0, 20);
  const links = others.map((task) => [" ", link(href(["runs", run.id, "tasks", task.name], { tab: "artifacts" }), task.name)]);
  return [
    artifactsCard(run, artifacts),
    others.length > 0 && note("Items of a fan-out and failed tasks list their artifacts on their own pages:", links),
  ];
}

/** @param {Api.WorkflowPage} run @param {string} task @param {Api.ItemPage} [item] */
export function artifactsOfItem(run, task, item) {
  const index = item?.item ?? 0;
  const failures = (item?.failure_artifacts ?? []).map(({ attempt, rank = 0, uri = "", ...rest }) =>
    ({ ...rest, run: run.id, task, item: index, uri, remark: ` (failed attempt ${attempt}, rank ${rank})` }));
  return artifactsCard(run, [...artifactsIn(run.id, task, index, item?.outputs), ...failures]);
}

/** @param {Api.WorkflowPage} run @param {Artifact[]} artifacts */
function artifactsCard(run, artifacts) {
  /** @param {Artifact} artifact */
  const action = (artifact) => READABLE_URI.test(artifact.uri) && downloadButton(() => open(artifact));
  const key = JSON.stringify(artifacts);
  if (shown.key !== key) shown = { key, gallery: imageGallery(possibleImages(artifacts)) };
  return card("",
    table(artifacts, [
      ["Artifact", (each) => [h("b", {}, each.name), each.remark]],
      ["Task", (each) => each.task],
      ["Size", (each) => typeof each.size === "number" && format.size(each.size), "number"],
      ["Location", (each) => h("code", { class: "value", title: each.uri }, each.uri), "muted"],
      ["", action, "number"],
    ], { name: "artifacts", none: "There are no artifacts." }),
    run.archived && artifacts.length > 0 && note("The archive does not keep artifacts, so these may be gone."),
    shown.gallery);
}

/** Yield the small files that have an image's name, or no name. @param {Artifact[]} artifacts */
async function* possibleImages(artifacts) {
  let leftBytes = MAX_SEARCHED_BYTES;
  for (const artifact of artifacts.filter(({ uri }) => READABLE_URI.test(uri)).slice(0, MAX_SEARCHED_COUNT)) {
    const isStored = artifact.uri.startsWith("ffd://");
    if (isStored && (artifact.size ?? Infinity) > leftBytes) continue;
    if (isStored) leftBytes -= artifact.size ?? 0;
    for (const file of await filesOf(artifact).catch(() => [])) {
      const isNameless = isStored && !file.path;
      if (file.size > MAX_IMAGE_BYTES || !(isNameless || IMAGE_NAME.test(file.path || artifact.uri))) continue;
      const caption = [artifact.task, artifact.name, file.path].filter(Boolean).join("/") + (artifact.remark ?? "");
      yield { caption, read: () => readVerified(file, caption, file.path ? undefined : artifact.sha256) };
    }
  }
}

/** @param {Artifact} artifact */
function filesOf(artifact) {
  return artifact.uri.startsWith("ffd://") ? storedFiles(artifact) : localFiles(artifact);
}

/** @param {() => Promise<void>} work */
export function downloadButton(work) {
  /** @param {{currentTarget: HTMLButtonElement}} event */
  const onclick = async ({ currentTarget: button }) => {
    button.disabled = true;
    await work().catch((error) => toast(`The download failed: ${messageOf(error)}`));
    button.disabled = false;
  };
  return h("button", { type: "button", onclick }, "Download");
}

/** Download a file, or list the files of a directory. @param {Artifact} artifact */
async function open(artifact) {
  const files = await filesOf(artifact);
  if (files[0]?.path === "") return save(files[0], artifact.name, artifact.sha256);
  const list = table(files.slice(0, MAX_LISTED_FILES), [
    ["File", (file) => file.path, "wrap"],
    ["Size", (file) => format.size(file.size), "number"],
    ["", (file) => downloadButton(() => save(file, file.path.replace(/.*\//s, ""))), "number"],
  ], { none: "The directory has no files." });
  /** @type {HTMLDialogElement} */
  const dialog = openDialog(`Files of ${artifact.name}`, h("h2", {}, artifact.name), list,
    note(files.length > MAX_LISTED_FILES && `These are the first ${MAX_LISTED_FILES} files. `, "ffd artifact get downloads the whole directory."),
    h("div", { class: "buttons" }, h("button", { type: "button", onclick: () => dialog.close() }, "Close")));
}

/**
 * List an artifact in the blob store. It is one blob, or a manifest of files whose contents are joined and cut into
 * chunks (see `ffd.sdk.blob_store.manifest`).
 * @param {Artifact} artifact
 * @returns {Promise<Entry[]>}
 */
async function storedFiles({ uri }) {
  const [, project, digest] = /^ffd:\/\/(.+)\/([0-9a-f]{64})$/.exec(uri) ?? [];
  if (!digest) throw new Error(`${uri} is not the URI of a stored artifact`);
  const readBlob = async (/** @type {string} */ name) => (await request(url`blobs/${name}`, { project }, {})).blob();
  const root = await readBlob(digest);
  if ((await root.slice(0, MANIFEST_START.length).text()) !== MANIFEST_START) return [{ path: "", size: root.size, read: async () => [root] }];
  /** @type {{chunks: [string, number][], entries: [string, string, number][]}} */
  const { chunks, entries } = JSON.parse(await root.text());
  let total = 0;
  let last = { name: digest, blob: root }; // Small files share a chunk.
  const readChunk = async (/** @type {string} */ name) => {
    if (last.name !== name) last = { name, blob: await readBlob(name) };
    return last.blob;
  };
  return entries.filter(isFile).map(([path, , size]) => {
    const [start, end] = [total, (total += size)];
    const read = async () => {
      const parts = [];
      let at = 0;
      for (const [name, length] of chunks) {
        if (at < end && at + length > start) parts.push((await readChunk(name)).slice(Math.max(0, start - at), end - at));
        at += length;
      }
      return parts;
    };
    return { path, size, read };
  });
}

/** List an artifact that is in its run's directory on the daemon's machine. @param {Artifact} artifact @returns {Promise<Entry[]>} */
async function localFiles({ run, task, item, name }) {
  const base = url`workflows/${run}/tasks/${task}/artifact`;
  /** @type {Api.ArtifactListing} */
  const { entries } = await get(`${base}/files`, { name, item });
  return entries.filter(isFile).map(([path, , size]) => {
    const read = async () => {
      const parts = [];
      for (let offset = 0; offset < size; offset += parts[parts.length - 1].size) {
        parts.push(await (await request(`${base}/content`, { name, item, path, offset }, {})).blob());
        if (!parts[parts.length - 1].size) break;
      }
      return parts;
    };
    return { path, size, read };
  });
}

/** @param {[string, string, number]} entry */
function isFile([, kind]) {
  return kind === "file" || kind === "executable";
}

/** @param {Entry} file @param {string} name @param {string} [sha256] */
async function save(file, name, sha256) {
  if (file.size > MAX_DOWNLOAD_BYTES) throw new Error(`${name} is larger than ${format.size(MAX_DOWNLOAD_BYTES)}; use ffd artifact get`);
  saveBlob(await readVerified(file, name, sha256), name);
}

/** @param {Entry} file @param {string} name @param {string} [sha256] */
async function readVerified(file, name, sha256) {
  const blob = new Blob(await file.read(), { type: "application/octet-stream" });
  let isIntact = blob.size === file.size;
  if (isIntact && sha256 && isSecureContext && blob.size <= MAX_VERIFIED_BYTES) {
    const digest = new Uint8Array(await crypto.subtle.digest("SHA-256", await blob.arrayBuffer()));
    isIntact = [...digest].map((byte) => byte.toString(16).padStart(2, "0")).join("") === sha256;
  }
  if (!isIntact) throw new Error(`${name} has changed since its task wrote it`);
  return blob;
}

/** @param {Blob} blob @param {string} name */
export function saveBlob(blob, name) {
  const target = URL.createObjectURL(blob);
  h("a", { href: target, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(target), 60_000);
}
