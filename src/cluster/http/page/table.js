// Long lists: sorted by a click on a head, filtered by typing, with the first hundred rows until more are
// wanted.
//
//   import { table } from "/table.js";
//   const processes = table({ name: "processes", sort: "Memory", key: row => row.pid, columns: [
//     { name: "Name", value: row => row.name },
//     { name: "Memory", value: row => row.rss, unit: "B" },
//     { name: "Curve", show: row => spark(row.values) },
//   ] });
//   show(main, processes(rows));
//
// What was chosen stands in the address of the page, and so stays when it is loaded again or shared.
import { amount, el, show } from "./live.js";

const ROWS = 100;
/** Sorts node2 before node10. */
const compareNames = new Intl.Collator(undefined, { numeric: true }).compare;
/** When the pointer was last moved. */
let moved = 0;
globalThis.addEventListener?.("pointermove", () => {
  moved = Date.now();
});
/** So few rows are seen at a glance, without a filter. */
const FEW = 10;

/**
 * A function that makes an element of rows. `name`: its id, once in a page. `key`: by which a row is known
 * again. `sort`: the column, with "-" before it for the other direction than usual. `empty`: what is said
 * when there are no rows. Columns: `value` is what is sorted by and written, with its `unit` if it is a
 * number; `show` makes another content; `narrow: false` leaves the column out on phones. What is typed is
 * searched in all values that are texts, and in `find(row)`.
 */
export function table({ name, columns, key, sort, find = () => "", empty = "None." }) {
  const address = new URLSearchParams(location.search);
  const state = {
    rows: [],
    sort: address.get(`${name}.sort`) ?? sort,
    find: address.get(`${name}.find`) ?? "",
    all: false,
    order: null,
  };
  const usual = { sort, find: "" };

  function choose(change) {
    Object.assign(state, change, { order: null });
    const address = new URL(location.href);
    for (const [part, value] of Object.entries(usual)) {
      if (state[part] === value) address.searchParams.delete(`${name}.${part}`);
      else address.searchParams.set(`${name}.${part}`, state[part]);
    }
    history.replaceState(null, "", address);
    show(document.getElementById(name), ...content());
  }

  function head(column) {
    if (!column.value) return el("th", { class: looks(column) }, column.name);
    const is = state.sort.replace(/^-/, "") === column.name,
      reversed = is && state.sort.startsWith("-");
    const ascending = reversed === isNumber(column);
    const mark = !is ? "" : ascending ? " ▲" : " ▼";
    return el(
      "th",
      { class: looks(column), "aria-sort": is ? (ascending ? "ascending" : "descending") : null },
      el(
        "button",
        { type: "button", onclick: () => choose({ sort: is && !reversed ? `-${column.name}` : column.name }) },
        column.name,
        mark,
      ),
    );
  }

  function content() {
    const found = filtered(state.rows, columns, find, state.find);
    const rows = sorted(found, columns, state, key),
      some = state.all ? rows : rows.slice(0, ROWS);
    const cell = (column, row) => el("td", { class: looks(column) }, column.show ? column.show(row) : written(column, row));
    const many = state.rows.length > FEW || state.find;
    const search = el("input", {
      type: "search",
      placeholder: "Filter",
      "aria-label": `Filter ${name}`,
      value: state.find,
      oninput: event => choose({ find: event.target.value }),
    });
    return [
      many &&
        el(
          "p",
          { class: "filter" },
          search,
          el(
            "span",
            { class: "quiet" },
            found.length < state.rows.length ? `${found.length} of ${state.rows.length}` : `${found.length}`,
          ),
        ),
      rows.length
        ? el(
            "div",
            { class: "scroll" },
            el(
              "table",
              {},
              el("thead", {}, el("tr", {}, columns.map(head))),
              el(
                "tbody",
                {},
                some.map(row =>
                  el(
                    "tr",
                    {},
                    columns.map(column => cell(column, row)),
                  ),
                ),
              ),
            ),
          )
        : el("p", { class: "quiet" }, state.rows.length ? "No rows match the filter." : empty),
      some.length < rows.length
        ? el("button", { type: "button", onclick: () => choose({ all: true }) }, `Show all ${rows.length}`)
        : null,
    ];
  }

  return rows => {
    state.rows = rows;
    // Rows do not change places under the pointer of a user who is about to click one.
    const held = `${Date.now() - moved < 4000 ? "tbody:hover, " : ""}tbody :focus-visible`;
    if (!document.getElementById(name)?.querySelector(held)) state.order = null;
    return el("div", { id: name, class: "table" }, content());
  };
}

const isNumber = column => column.unit !== undefined;
const written = (column, row) => (isNumber(column) ? amount(column.value(row), column.unit) : (column.value(row) ?? "–"));
const looks = column => [isNumber(column) && "number", column.narrow === false && "wide"].filter(Boolean).join(" ") || null;

/** Rows that have all the words that were typed. */
export function filtered(rows, columns, find, typed) {
  const words = typed.toLowerCase().split(/\s+/).filter(Boolean);
  const texts = columns.filter(column => column.value && !isNumber(column));
  const text = row => [...texts.map(column => column.value(row) ?? ""), find(row)].join("\n").toLowerCase();
  return words.length
    ? rows.filter(row => {
        const all = text(row);
        return words.every(word => all.includes(word));
      })
    : rows;
}

/** In the order that was chosen; if `state.order` has an older one, that stays and new rows come last. */
export function sorted(rows, columns, state, key) {
  const sortable = columns.filter(({ value }) => value);
  const column = sortable.find(({ name }) => name === state.sort.replace(/^-/, "")) ?? sortable[0];
  const sign = (isNumber(column) ? -1 : 1) * (state.sort.startsWith("-") ? -1 : 1);
  const compare = (a, b) =>
    typeof a === "string" || typeof b === "string" ? compareNames(String(a ?? ""), String(b ?? "")) : (a ?? -1) - (b ?? -1);
  const place = row => state.order?.get(key(row)) ?? Infinity;
  const all = [...rows].sort((a, b) => {
    const [x, y] = [place(a), place(b)];
    return x !== y ? x - y : sign * compare(column.value(a), column.value(b));
  });
  state.order = new Map(all.map((row, index) => [key(row), index]));
  return all;
}
