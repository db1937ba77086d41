// Read one replica's log forward, in whole lines. Offsets count bytes, but the API returns decoded text.

import { get } from "./api.js";

/** @typedef {{offset: number, text: string, isNotice?: boolean}} Line */

const INVALID = "\ufffd"; // replaces one to three bytes that are not UTF-8
const encoder = new TextEncoder();

/** @param {string} text */
function byteLength(text) {
  return encoder.encode(text).length;
}

export class LogReader {
  /** The attempt that is being read, or 0 before the first read and if none has started. */
  attempt = 0;
  /** The offset of the first line that was read. @type {number | undefined} */
  start;
  /** The last line of the log, if it has no line feed yet. It is read again next time. */
  unfinished = "";
  isAtEnd = false;
  /** Where the current line starts, if that is before `next`. @type {number | undefined} */
  #lineStart;
  /** Why the rest of the log is delayed, or "". */
  waiting = "";

  /**
   * @param {string} path
   * @param {import("./router.js").Params} params
   * @param {number} offset Reading starts with the first line from here on. A negative offset counts from the end.
   */
  constructor(path, params, offset) {
    this.path = path;
    this.params = params;
    this.next = offset > 0 ? offset - 1 : offset; // The byte before shows whether a line starts here.
  }

  /**
   * Return the next lines, or null if a newer attempt has started.
   * @param {number} limitBytes
   * @param {AbortSignal} signal
   */
  async read(limitBytes, signal) {
    /** @type {Api.LogPiece} */
    const piece = await get(this.path, { ...this.params, offset: this.next, limit_bytes: limitBytes }, signal);
    if (this.attempt && piece.attempt !== this.attempt) return null;
    this.attempt = piece.attempt;
    this.isAtEnd = piece.eof;
    this.waiting = piece.dropped_reason === "waiting" ? `The log is waiting: ${piece.dropped_detail}.` : "";
    if (!piece.attempt) return [];

    const { text } = piece;
    let wholeChars = text.lastIndexOf("\n") + 1;
    const lastUpdate = text.slice(Math.max(0, text.lastIndexOf("\r", text.length - 2)));
    if (!wholeChars && !piece.eof && !gapNotice(piece) && byteLength(lastUpdate) < (piece.next_offset - piece.offset) / 2) {
      // A progress bar fills the whole piece. Only its last update can be visible.
      this.#lineStart ??= piece.offset;
      [this.next, this.unfinished] = [piece.next_offset - byteLength(lastUpdate), ""];
      return [];
    }
    const [whole, rest] = [text.slice(0, wholeChars), text.slice(wholeChars)];
    if (!wholeChars && !piece.eof) [wholeChars, this.next] = [text.length, piece.next_offset]; // a very long line
    else if (!whole.includes(INVALID)) this.next = piece.offset + byteLength(whole);
    else if (!rest.includes(INVALID)) this.next = piece.next_offset - byteLength(rest);
    else [wholeChars, this.next] = [text.length, piece.next_offset]; // The length of neither part is known.
    this.unfinished = piece.eof ? text.slice(wholeChars) : "";

    const isAscii = text.length === piece.next_offset - piece.offset;
    let offset = piece.offset;
    /** @type {Line[]} */
    const lines = (wholeChars ? text.slice(0, wholeChars).replace(/\n$/, "").split("\n") : []).map((each) => {
      const line = { offset, text: each };
      offset += 1 + (isAscii ? each.length : byteLength(each.replaceAll(INVALID, "?")));
      return line;
    });
    const first = this.#lineStart ?? piece.offset;
    if (lines.length) [lines[0].offset, this.#lineStart] = [first, undefined];
    if (this.start === undefined) {
      const mayStartInLine = first > 0 && !piece.dropped_bytes && lines.length > 1;
      if (mayStartInLine) lines.shift();
      this.start = mayStartInLine ? lines[0].offset : first - piece.dropped_bytes;
    }
    const notice = gapNotice(piece);
    return notice ? [{ offset: piece.offset, text: notice, isNotice: true }, ...lines] : lines;
  }
}

/** @param {Api.LogPiece} piece */
export function gapNotice({ dropped_bytes, dropped_reason, dropped_detail, offset }) {
  if (dropped_reason === "waiting" || (!dropped_bytes && !dropped_reason)) return "";
  const what = dropped_bytes ? `bytes ${offset - dropped_bytes} to ${offset} of the log are` : "the log is";
  return `-- ${what} ${dropped_reason || "truncated"}${dropped_detail ? `: ${dropped_detail}` : ""} --`;
}
