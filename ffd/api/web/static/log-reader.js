// Read one replica's log forward: all its lines, or those that the daemon finds for a search.

import { get } from "./api.js";

/** @typedef {{offset: number, text: string, isNotice?: boolean}} Line */

const decoder = new TextDecoder();

/** Convert the result of `atob`, which has a character for each byte. @param {string} binary */
export function bytesOf(binary) {
  const bytes = new Uint8Array(binary.length);
  for (let index = 0; index < bytes.length; index++) bytes[index] = binary.charCodeAt(index);
  return bytes;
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
  #notice = ""; // the latest one, which each read of a log that is gone repeats

  /**
   * @param {string} path
   * @param {import("./router.js").Params} params
   * @param {number} offset Reading starts with the first line from here on. A negative offset counts from the end.
   * @param {{search?: string, matchAt?: number}} options The text to search for, or where a match starts that must be shown.
   */
  constructor(path, params, offset, options) {
    this.path = path;
    this.params = params;
    this.options = options;
    this.next = offset > 0 && !options.search ? offset - 1 : offset; // The byte before shows whether a line starts here.
  }

  /**
   * Return the next lines, or null if a newer attempt has started.
   * @param {number} limitBytes
   * @param {AbortSignal} signal
   */
  async read(limitBytes, signal) {
    const { search } = this.options;
    /** @type {Api.LogBytes | Api.LogMatches} */
    const part = await get(`${this.path}/${search ? "search" : "bytes"}`, { ...this.params, text: search, offset: this.next, limit_bytes: limitBytes }, signal);
    if (this.attempt && part.attempt !== this.attempt) return null;
    this.attempt = part.attempt;
    this.isAtEnd = part.eof;
    if (!part.attempt) return [];
    const lines = "matches" in part ? this.#takeMatches(part) : this.#takeLines(part, limitBytes);
    if (part.notice && part.notice !== this.#notice) lines.unshift({ offset: part.offset - part.dropped_bytes, text: part.notice, isNotice: true });
    this.#notice = part.notice;
    return lines;
  }

  /** @param {Api.LogMatches} part @returns {Line[]} */
  #takeMatches(part) {
    this.next = part.next_offset;
    this.unfinished = part.unfinished?.text ?? "";
    return part.matches;
  }

  /** @param {Api.LogBytes} part @param {number} limitBytes @returns {Line[]} */
  #takeLines(part, limitBytes) {
    const data = withOwnLine(atob(part.data), (this.options.matchAt ?? -1) - part.offset);
    const isFull = data.length >= limitBytes;
    let end = data.lastIndexOf("\n") + 1;
    const lastUpdate = data.lastIndexOf("\r", data.length - 2);
    if (!end && !part.eof && isFull && !part.notice && lastUpdate > data.length / 2) {
      // A progress bar fills the whole part. Only its last update can be visible.
      this.#lineStart ??= part.offset;
      [this.next, this.unfinished] = [part.offset + lastUpdate, ""];
      return [];
    }
    if (!part.eof && !(end && isFull)) end = data.length; // a very long line, or one that a gap cuts
    this.next = part.offset + end;
    this.unfinished = part.eof ? decoder.decode(bytesOf(data.slice(end))) : "";

    let offset = part.offset;
    const lines = (end ? data.slice(0, end).replace(/\n$/, "").split("\n") : []).map((each) => {
      const line = { offset, text: decoder.decode(bytesOf(each)) };
      offset += each.length + 1;
      return line;
    });
    const first = this.#lineStart ?? part.offset;
    if (lines.length) [lines[0].offset, this.#lineStart] = [first, undefined];
    if (this.start === undefined) {
      const mayStartInLine = first > 0 && !part.dropped_bytes && lines.length > 1;
      if (mayStartInLine) lines.shift();
      this.start = mayStartInLine ? lines[0].offset : first - part.dropped_bytes;
    }
    return lines;
  }
}

/** Put the text at `start` on a line of its own, so that a progress bar does not overwrite it. @param {string} data @param {number} start */
function withOwnLine(data, start) {
  if (start < 0 || start >= data.length) return data;
  return data.slice(0, start).replace(/\r$/, "\n") + data.slice(start).replace(/^([^\r\n]*)\r(?!\n)/, "$1\n");
}
