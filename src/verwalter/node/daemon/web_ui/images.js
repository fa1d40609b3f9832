// Images that were deployed, and where they are.
import { el, live, show } from "./live.js";
import { byName, object, text } from "./schedule.js";
import { count, some, table } from "./view.js";

/** `[[name, version, by, where]]` from the answer of `/v1/images`: of those that some machine has something of. */
export function rows(answer) {
  return Object.entries(object(answer)).flatMap(([name, image]) => {
    const parts = Object.entries(object(object(image).machines)), whole = parts.filter(([, part]) => part >= 1).map(([host]) => host);
    const coming = parts.filter(([, part]) => part < 1).slice(0, 8).map(([host, part]) => `${host} (${Math.floor(part * 100)} %)`);
    const where = [...whole.length > 8 ? [count(whole.length, "node")] : whole, ...coming].join(", ");
    return parts.length ? [[name, text(image.version) ?? "–", text(image.by) ?? "–", where]] : [];
  }).sort((a, b) => byName(a[0].replace(/\.[^.]*$/, ""), b[0].replace(/\.[^.]*$/, "")) || byName(b[1], a[1]));
}

/** Draws into an element, again and again. */
export function images(place) {
  live("/v1/images", 5, answer => {
    const all = rows(answer).map(row => el("tr", {}, row.map(cell => el("td", {}, cell))));
    show(place, all.length ? some(all, 20, part => table(["Image", "Version", "Deployed by", "Nodes"], part)) : el("p", { class: "quiet" }, "No images."));
  });
}
