// Tests of live.js on as much of a document as it uses: node live.test.mjs
import assert from "node:assert/strict";
import test from "node:test";

class Node {
  constructor(nodeName, nodeType, nodeValue = null) {
    Object.assign(this, { nodeName, nodeType, nodeValue, childNodes: [], parent: null, map: new Map() });
  }
  get attributes() { return [...this.map].map(([name, value]) => ({ name, value })); }
  hasAttribute(name) { return this.map.has(name); }
  getAttribute(name) { return this.map.get(name) ?? null; }
  setAttribute(name, value) { this.map.set(name, String(value)); }
  removeAttribute(name) { this.map.delete(name); }
  append(...all) {
    for (const item of all) {
      const nodes = item instanceof Node ? (item.nodeType === 11 ? [...item.childNodes] : [item]) : [new Node("#text", 3, String(item))];
      for (const node of nodes) { node.remove(); node.parent = this; this.childNodes.push(node); }
    }
  }
  remove() {
    if (this.parent) this.parent.childNodes.splice(this.parent.childNodes.indexOf(this), 1);
    this.parent = null;
  }
  replaceWith(other) {
    const { parent } = this;
    other.remove();
    parent.childNodes[parent.childNodes.indexOf(this)] = other;
    [other.parent, this.parent] = [parent, null];
  }
  get text() { return this.nodeType === 3 ? this.nodeValue : this.childNodes.map(child => child.text).join(""); }
}
globalThis.document = {
  createElement: name => new Node(name.toUpperCase(), 1),
  createElementNS: (_, name) => new Node(name, 1),
  createDocumentFragment: () => new Node("#document-fragment", 11),
};
const { el, show, amount, bytes, duration, spark } = await import("./live.js");
const { ticks, hours, nearest, pieces, piled } = await import("./plot.js");
const { filtered, sorted } = await import("./table.js");

test("values become text, never elements", () => {
  const cell = el("td", { class: "number", hidden: false, title: null }, "<b>", 5, null, [0, " x"]);
  assert.equal(cell.text, "<b>50 x");
  assert.deepEqual(cell.attributes, [{ name: "class", value: "number" }]);
});

test("what is the same stays, and handlers are the new ones", () => {
  const main = el("main");
  const row = (name, mark) => el("tr", { class: mark, onclick: () => name }, el("td", {}, name), el("details", {}, "more"));
  show(main, row("a", "good"), row("b", "bad"), row("c"));
  const [a, b] = main.childNodes;
  a.childNodes[1].setAttribute("open", "");
  show(main, row("a"), row("x", "bad"));
  assert.equal(main.text, "amorexmore");
  assert.equal(main.childNodes[0], a);
  assert.equal(main.childNodes[1], b);
  assert.equal(a.hasAttribute("class"), false);
  assert.equal(a.childNodes[1].hasAttribute("open"), true, "opened by the reader");
  assert.equal(b.onclick(), "x");
  show(main, el("p", {}, "none"));
  assert.equal(main.childNodes.length, 1);
  assert.equal(main.childNodes[0].nodeName, "P");
  show(main);
  assert.equal(main.childNodes.length, 0);
});

test("numbers for people", () => {
  const sizes = [[0, "0B"], [1023, "1023B"], [1536, "1.5KiB"], [1048575, "1.0MiB"], [150 * 1024, "150KiB"], [-2048, "-2.0KiB"], [null, "–"]];
  for (const [count, text] of sizes) assert.equal(bytes(count), text);
  const times = [[45.9, "45s"], [750, "12m30s"], [18600, "5h10m"], [273600, "3d4h"], [3600, "1h"], [undefined, "–"]];
  for (const [seconds, text] of times) assert.equal(duration(seconds), text);
});

test("values have their units", () => {
  const all = [[1536, "B/s", "1.5KiB/s"], [0.04, "%", "0 %"], [7.25, "%", "7.3 %"], [99.6, "%", "100 %"], [1234567, "", "1.23 M"], [999.4, "", "999"],
    [999.9, "", "1 k"], [0, "", "0"], [-0.00123, "", "-0.00123"], [5, "/s", "5/s"], [90, "s", "1m30s"], [45, "ms", "45 ms"], [null, "B", "–"], [NaN, "", "–"]];
  for (const [value, unit, text] of all) assert.equal(amount(value, unit), text);
});

test("axes have round values", () => {
  assert.deepEqual(ticks(0, 100, "%"), [0, 50, 100]);
  assert.deepEqual(ticks(0, 3.7), [0, 1, 2, 3, 4]);
  assert.deepEqual(ticks(-5, 5), [-5, 0, 5]);
  assert.deepEqual(ticks(0, 3 * 1024, "B"), [0, 1024, 2048, 3072]);
  assert.deepEqual(ticks(0, 0.5, "B/s"), [0, 1]);
  for (const [least, greatest] of [[0, 5e-324], [-1.7e308, 1.7e308], [0, 1.7e308]]) assert(ticks(least, greatest).length <= 20);
  const minute = 60000, at = Date.UTC(2026, 0, 1, 10, 7);
  assert.deepEqual(hours(at, at + 10 * minute, 4, 0), { step: 5 * minute, lines: [at + 3 * minute, at + 8 * minute] });
  const india = hours(at, at + 1440 * minute, 4, -330 * minute);
  assert.deepEqual(india.lines.map(line => new Date(line).toISOString().slice(11, 16)), ["12:30", "18:30", "00:30", "06:30"]);
});

test("plots have gaps where values or samples are missing", () => {
  const times = [0, 2, 4, 6, 60, 62];
  assert.deepEqual(pieces(times, [1, null, 3, 4, 5, 6]), [[[0, 1]], [[4, 3], [6, 4]], [[60, 5], [62, 6]]]);
  assert.deepEqual([3.5, 30, 59, 100].map(at => nearest(times, at)), [2, -1, 4, -1]);
});

test("tables are sorted and filtered", () => {
  const columns = [{ name: "Name", value: row => row.name }, { name: "Size", value: row => row.size, unit: "B" }, { name: "Curve" }];
  const rows = [{ name: "b x", size: 5 }, { name: "a", size: 7 }, { name: "C", size: null }, { name: "d", size: 6 }];
  const key = row => row.name, names = (all, state) => sorted(all, columns, state, key).map(key).join();
  const state = { sort: "Size" };
  assert.equal(names(rows, state), "a,d,b x,C");
  assert.equal(names([{ name: "new", size: 9 }, ...rows.map(row => ({ ...row, size: 1 }))], state), "a,d,b x,C,new", "an order that is kept");
  assert.equal(names(rows, { sort: "-Size" }), "C,b x,d,a");
  assert.equal(names(rows, { sort: "Name" }), "a,b x,C,d");
  for (const sort of ["gone", "Curve"]) assert.equal(names(rows, { sort }), "a,b x,C,d");
  const find = typed => filtered(rows, columns, row => `${row.size} kg`, typed).map(key).join();
  assert.equal(find(" X B"), "b x");
  assert.equal(find("7 KG"), "a");
  assert.equal(find(""), "b x,a,C,d");
});

test("curves have gaps", () => {
  const path = spark([0, 10, null, 5], { max: 20 }).childNodes[0].getAttribute("d");
  assert.equal(path, "M0.00 29.00L33.33 15.00M100.00 22.00");
  assert.equal(spark([]).childNodes[0].getAttribute("d"), "M0 29");
});

test("areas lie one on another, and a gap is a gap", () => {
  assert.deepEqual(piled([{ values: [1, null, 3] }, { values: [10, 20, 30] }, { values: [5, 5] }]), [[1, null, 3], [11, 20, 33], [16, 25]]);
});
