// Logs that go on: the end of a file, and what is added to it.
import { answer, el, request } from "./live.js";

/** Bytes that are read at a time. */
const PIECE = 64 * 1024;
/** Lines that are kept: a page with more of them is slow. */
const MOST = 5000;
const PAUSE = 1000;

/** A part of a file: `begin` is its place; without `bytes` there are none there, of `total`. */
async function read(url, range) {
  const response = await request(url, { cache: "no-store", headers: { Range: `bytes=${range}` } });
  const place = response.headers.get("Content-Range") ?? "", number = expression => Number(expression.exec(place)?.[1] ?? 0);
  if (response.status === 404 || response.status === 416) return { total: number(/\/(\d+)$/) };
  if (!response.ok) await answer(response);
  return { begin: number(/ (\d+)-/), bytes: await response.arrayBuffer() };
}

/**
 * A log as an element that follows its end until it is taken out of the page. `from`: the place where it
 * begins, otherwise the last part is shown. Only who reads its end is kept there.
 */
export function follow(url, from) {
  const lines = el("pre", { class: "log", tabindex: 0, "aria-label": "Log" });
  const note = el("p", { class: "quiet" }, "Loading …"), whole = el("div", {}, lines, note);
  const paint = painter();
  let decoder = new TextDecoder(), end = from, rest = "";

  function add(text) {
    const atEnd = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 40, first = !lines.firstChild;
    const all = (rest + text).split("\n");
    rest = all.pop();
    lines.append(...all.map(paint));
    while (lines.childNodes.length > MOST) lines.firstChild.remove();
    if (atEnd && !(first && from !== undefined)) lines.scrollTop = lines.scrollHeight;
  }

  async function turn() {
    if (!whole.isConnected) return;
    try {
      let more = !document.hidden;
      while (more && whole.isConnected) {
        // With the last known byte there is always an answer, as long as it is the same file.
        const known = end ? 1 : 0, part = await read(url, end === undefined ? `-${PIECE}` : `${end - known}-${end - known + PIECE}`);
        more = part.bytes?.byteLength > PIECE;
        if (part.bytes) {
          const text = decoder.decode(new Uint8Array(part.bytes, known), { stream: true });
          add(end === undefined && part.begin > 0 ? text.slice(text.indexOf("\n") + 1) : text);
          end = part.begin + part.bytes.byteLength;
        } else if (part.total < (end ?? 0)) {
          // A new file has taken its place.
          [end, rest, decoder] = [0, "", new TextDecoder()];
        }
      }
      note.textContent = lines.firstChild ? "" : "The log is empty.";
    } catch (error) {
      note.textContent = `Cannot read the log: ${error.message}`;
    }
    setTimeout(turn, PAUSE);
  }
  setTimeout(turn);
  return whole;
}

/** Makes elements of lines: marks of deployments are quiet, an error is one up to the next mark. */
export function painter() {
  let failed = false;
  return line => {
    const mark = / -{12} (.*) -{11} ?$/.exec(line);
    if (mark) failed = mark[1].endsWith("RoleError");
    else if (line.startsWith("ERROR")) failed = true;
    // Colours for terminals.
    const plain = line.replace(/\x1b\[[\d;]*[A-Za-z]/g, "");
    return el("span", { class: failed ? "bad" : mark ? "quiet" : null }, `${plain}\n`);
  };
}
