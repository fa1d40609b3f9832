// Curves over time, with axes and the values under the pointer:
//
//   import { plot } from "/plot.js";
//   const series = [{ name: "used", values }, { name: "cached", values: more }];
//   show(main, plot({ label: "Memory", unit: "B", times, series }));
//
// Times are milliseconds, from old to new, and so are the values; null is a gap. Drawn again with `show`, a
// plot stays where it is and takes the new numbers. Pointing at one shows the values of that moment in all
// plots of the page.
import { amount, el, show } from "./live.js";

const SECOND = 1000,
  MINUTE = 60 * SECOND,
  HOUR = 60 * MINUTE,
  DAY = 24 * HOUR;
const STEPS = [
  ...[1, 2, 5, 10, 15, 30].map(n => n * SECOND),
  ...[1, 2, 5, 10, 15, 30].map(n => n * MINUTE),
  ...[1, 2, 3, 6, 12, 24].map(n => n * HOUR),
];
/** Colours in style.css: --c0 to --c7. Further curves have them again, dashed. */
const COLOURS = 8;
const RED = 6;
/** A series with `isBad` is red, wherever it stands in the list. */
const colourName = (series, index) => `c${series[index].isBad ? RED : index % COLOURS}`;
const LINES = [[], [6, 3], [2, 3]];
/** Room for the axes around the curves, pixels. */
const ROOM = { left: 62, right: 8, top: 8, bottom: 20 };

/** What is pointed at, in all plots: milliseconds since the epoch, or null. */
let moment = null;
let waiting = false;

/**
 * A plot, as an element. `unit`: see `amount`. `top`: the axis goes at least up to here. `from`, `to`: the
 * time that is shown, otherwise that of the numbers. `adds`: the series are parts of a whole, and drawn as areas one
 * on another. `choose(from, to)`: called with a time that was marked by dragging.
 * `marks`: events such as releases, as `{at, label, isBad}`, newest first.
 */
export function plot(model) {
  const canvas = el("canvas", { tabindex: 0, role: "img" });
  const figure = el("figure", { class: "plot" }, el("figcaption"), canvas, el("ul", { class: "legend" }));
  figure.model = model;
  figure.takes = fresh => {
    figure.model = fresh.model;
    draw(figure);
  };
  handle(figure, canvas);
  // It draws when it gets a size, and with each other one.
  sizes.observe(canvas);
  return figure;
}

const sizes = globalThis.ResizeObserver && new ResizeObserver(all => all.forEach(({ target }) => draw(target.parentNode)));
const drawAll = () => document.querySelectorAll("figure.plot").forEach(draw);
globalThis.matchMedia?.("(prefers-color-scheme: dark)").addEventListener("change", drawAll);

/** Marks a moment in all plots; at most once a frame. */
function point(at) {
  moment = at;
  if (waiting) return;
  waiting = true;
  requestAnimationFrame(() => {
    waiting = false;
    drawAll();
  });
}

function handle(figure, canvas) {
  const when = event => {
    const { from, to } = span(figure.model),
      { left, width } = canvas.getBoundingClientRect();
    const share = (event.clientX - left - ROOM.left) / (width - ROOM.left - ROOM.right);
    return from + Math.min(Math.max(share, 0), 1) * (to - from);
  };
  const end = () => {
    figure.begin = null;
    point(null);
  };
  canvas.onpointerdown = event => {
    if (!figure.model.choose || event.button) return;
    canvas.setPointerCapture(event.pointerId);
    figure.begin = { x: event.clientX, at: when(event) };
  };
  canvas.onpointermove = event => point(when(event));
  canvas.onpointerup = event => {
    const { begin } = figure,
      at = when(event);
    end();
    if (begin && Math.abs(event.clientX - begin.x) > 5) figure.model.choose(Math.min(begin.at, at), Math.max(begin.at, at));
  };
  canvas.onpointerleave = canvas.onpointercancel = canvas.onblur = end;
  canvas.onkeydown = event => {
    const { from, to } = span(figure.model),
      step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
    if (event.key === "Escape") return point(null);
    if (!step) return;
    event.preventDefault();
    point(Math.min(Math.max((moment ?? to) + (step * (to - from)) / 60, from), to));
  };
}

function span({ times, from = times[0] ?? 0, to = times[times.length - 1] ?? 0 }) {
  return { from, to: Math.max(to, from + SECOND) };
}

/** The greatest whole step that leaves about four lines: 1, 2, 5, 10 …, of sizes in bytes 1, 2, 4, 8 … */
export function ticks(least, greatest, unit = "") {
  const rough = Math.max((greatest - least) / 4, 1e-9);
  const base = 10 ** Math.floor(Math.log10(rough));
  const step = unit.startsWith("B")
    ? 2 ** Math.max(Math.ceil(Math.log2(rough)), 0)
    : [1, 2, 5, 10].find(n => n * base >= rough * 0.999) * base;
  const lines = [];
  // Numbers come from any program: without a limit, the loop would never reach the largest ones.
  for (let n = Math.floor(least / step); lines.length < 20; n++) {
    lines.push(n * step);
    // Shares are measured, and may be a little more than all.
    if (n * step >= greatest * 0.99) break;
  }
  return lines;
}

/** Round times of the reader's clock, at most so many. `offset`: getTimezoneOffset() in milliseconds. */
export function hours(from, to, most, offset) {
  const step = STEPS.find(step => (to - from) / step <= most) ?? Math.ceil((to - from) / most / DAY) * DAY;
  const lines = [];
  for (let at = Math.ceil((from - offset) / step) * step + offset; at <= to; at += step) lines.push(at);
  return { step, lines };
}

/** The longest time between two samples that are connected: three times the usual one. */
function longest(times) {
  const pauses = times
    .slice(1)
    .map((at, index) => at - times[index])
    .sort((a, b) => a - b);
  return 3 * (pauses[Math.floor(pauses.length / 2)] ?? 0);
}

/** Curves of a series: lists of [time, value] without gaps. A time without samples is a gap as well. */
export function pieces(times, values) {
  const most = longest(times),
    all = [];
  let piece = null;
  values.forEach((value, index) => {
    if (!Number.isFinite(value)) return void (piece = null);
    if (!piece || times[index] - times[index - 1] > most) all.push((piece = []));
    piece.push([times[index], value]);
  });
  return all;
}

/** The upper edges of areas that lie one on another: each series and all before it. */
export function piled(series) {
  let below = [];
  return series.map(({ values }) => (below = values.map((value, at) => (Number.isFinite(value) ? value + (below[at] ?? 0) : null))));
}

const two = number => String(number).padStart(2, "0");

/** 14:05, with the seconds if `step` is shorter than a minute; a day at its begin. */
function clock(at, step) {
  const date = new Date(at),
    minutes = `${two(date.getHours())}:${two(date.getMinutes())}`;
  if (step < MINUTE) return `${minutes}:${two(date.getSeconds())}`;
  return minutes === "00:00" ? date.toLocaleDateString(undefined, { weekday: "short", day: "numeric" }) : minutes;
}

/** Where in the times a moment is; -1: in a gap. */
export function nearest(times, at) {
  let best = 0;
  times.forEach((time, index) => {
    if (Math.abs(time - at) < Math.abs(times[best] - at)) best = index;
  });
  return Math.abs(times[best] - at) <= longest(times) ? best : -1;
}

function draw(figure) {
  const canvas = figure?.querySelector("canvas"),
    { width, height } = canvas?.getBoundingClientRect() ?? {};
  if (!width) return;
  const { model } = figure,
    { times, series, unit } = model,
    edges = model.adds ? piled(series) : series.map(({ values }) => values);
  const { from, to } = span(model),
    colours = getComputedStyle(figure),
    colour = name => colours.getPropertyValue(name);
  const numbers = edges.flatMap(values =>
    values.filter((value, index) => Number.isFinite(value) && times[index] >= from && times[index] <= to),
  );
  // No spread into Math.max: there may be more numbers than a call takes arguments.
  const [least, greatest] = numbers.reduce(([a, b], value) => [Math.min(a, value), Math.max(b, value)], [0, model.top || 0]);
  const lines = ticks(least, greatest || 1, unit),
    low = lines[0],
    high = lines[lines.length - 1];
  const x = at => ROOM.left + ((at - from) / (to - from)) * (width - ROOM.left - ROOM.right);
  const y = value => ROOM.top + ((high - value) / (high - low)) * (height - ROOM.top - ROOM.bottom);

  canvas.width = Math.round(width * devicePixelRatio);
  canvas.height = Math.round(height * devicePixelRatio);
  const pen = canvas.getContext("2d");
  pen.scale(canvas.width / width, canvas.height / height);
  pen.font = `11px ${colours.fontFamily}`;
  if (!numbers.length) {
    pen.fillStyle = colour("--quiet");
    pen.textAlign = "center";
    pen.fillText("No data in this time range", width / 2, height / 2);
    return tell(figure, -1);
  }
  grid(pen, { x, y, lines, from, to, width, height, unit, colour });

  pen.save();
  pen.beginPath();
  pen.rect(ROOM.left, 0, width - ROOM.left - ROOM.right, height);
  pen.clip();
  pen.lineWidth = 1.5;
  pen.lineJoin = "round";
  edges.forEach((values, index) => {
    pen.strokeStyle = pen.fillStyle = colour(`--${colourName(series, index)}`);
    pen.setLineDash(LINES[Math.floor(index / COLOURS) % LINES.length]);
    const below = (model.adds && edges[index - 1]) || [];
    for (const piece of pieces(times, values)) {
      const upper = piece.map(([at, value]) => [x(at), y(value)]);
      if (model.adds) area(pen, upper, piece.map(([at]) => [x(at), y(below[times.indexOf(at)] ?? 0)]).reverse());
      curve(pen, upper);
    }
  });
  pen.restore();

  drawEventMarks(pen, (model.marks ?? []).filter(({ at }) => at >= from && at <= to), { x, width, height, colour });
  if (moment !== null) mark(pen, figure, x, height, colour);
  tell(figure, moment === null ? times.findLastIndex(at => at <= to) : nearest(times, moment));
}

function grid(pen, { x, y, lines, from, to, width, height, unit, colour }) {
  pen.lineWidth = 1;
  pen.strokeStyle = colour("--line");
  pen.fillStyle = colour("--quiet");
  pen.textBaseline = "middle";
  pen.textAlign = "right";
  pen.beginPath();
  for (const value of lines) {
    const at = Math.round(y(value)) + 0.5;
    pen.moveTo(ROOM.left, at);
    pen.lineTo(width - ROOM.right, at);
    pen.fillText(amount(value, unit).replace(".0 ", " "), ROOM.left - 6, at);
  }
  pen.stroke();
  pen.textBaseline = "bottom";
  pen.textAlign = "center";
  const offset = new Date(to).getTimezoneOffset() * MINUTE;
  const { step, lines: times } = hours(from, to, Math.max((width - ROOM.left) / 75, 1), offset);
  for (const at of times) pen.fillText(clock(at, step), Math.min(Math.max(x(at), ROOM.left), width - 24), height - 2);
}

function area(pen, upper, lower) {
  pen.globalAlpha = 0.35;
  pen.beginPath();
  [...upper, ...lower].forEach(([x, y]) => pen.lineTo(x, y));
  pen.fill();
  pen.globalAlpha = 1;
}

function curve(pen, points) {
  pen.beginPath();
  points.forEach(([x, y]) => pen.lineTo(x, y));
  pen.stroke();
  // A line of a single point has no length.
  if (points.length === 1) pen.fillRect(points[0][0] - 1, points[0][1] - 1, 2, 2);
}

/** Draws a dashed line for each event. A label is omitted if it would overlap that of a newer event. */
function drawEventMarks(pen, marks, { x, width, height, colour }) {
  let labelsStart = width;
  pen.setLineDash([3, 3]);
  pen.textAlign = "left";
  pen.textBaseline = "top";
  for (const { at, label, isBad } of marks) {
    pen.strokeStyle = pen.fillStyle = colour(isBad ? "--bad" : "--quiet");
    curve(pen, [[x(at), ROOM.top], [x(at), height - ROOM.bottom]]);
    const length = pen.measureText(label).width + 8;
    const start = x(at) + length <= labelsStart ? x(at) : x(at) - length;
    if (start < ROOM.left || start + length > labelsStart) continue;
    pen.fillText(label, start + 4, ROOM.top + 3);
    labelsStart = start;
  }
}

/** The line at the moment, and the time that is being marked. */
function mark(pen, { begin }, x, height, colour) {
  pen.strokeStyle = colour("--ink");
  pen.setLineDash([]);
  pen.beginPath();
  pen.moveTo(x(moment), ROOM.top);
  pen.lineTo(x(moment), height - ROOM.bottom);
  pen.stroke();
  if (!begin) return;
  pen.globalAlpha = 0.2;
  pen.fillStyle = colour("--accent");
  pen.fillRect(x(begin.at), ROOM.top, x(moment) - x(begin.at), height - ROOM.top - ROOM.bottom);
  pen.globalAlpha = 1;
}

/** Names and values below the curves: those of the moment, otherwise the newest. */
function tell(figure, index) {
  const { label, series, unit } = figure.model,
    [title, canvas, legend] = figure.children;
  canvas.setAttribute("aria-label", label);
  show(title, label, moment === null ? null : el("span", { class: "quiet" }, ` at ${clock(moment, SECOND)}`));
  show(
    legend,
    ...series.map(({ name, values }, at) =>
      el("li", { class: colourName(series, at) }, name, " ", el("b", {}, amount(values[index], unit))),
    ),
  );
}
