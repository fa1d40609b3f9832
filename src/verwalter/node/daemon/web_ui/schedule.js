// Reading the schedule, which is whatever the operators' scheduler returns.

/** What is no object counts as an empty one: Lua writes [] for an empty table. */
export const object = value => value && typeof value === "object" && !Array.isArray(value) ? value : {};
export const list = value => Array.isArray(value) ? value : [];
/** A value as text, if it has one. */
export const text = value => ["string", "number"].includes(typeof value) ? String(value) : null;
/** Any value in a line. */
export const brief = value => {
  const line = typeof value === "string" ? value : JSON.stringify(value) ?? "–";
  return line.length > 200 ? `${line.slice(0, 200)} …` : line;
};

/** Names of all roles, sorted. */
export function roleNames(data) {
  const placed = Object.values(object(data.nodes)).flatMap(node => Object.keys(object(object(node).roles)));
  return [...new Set([...Object.keys(object(data.roles)), ...placed])].sort();
}

/** The machines of a role with its daemons there: [["alpha", [["web", {instances: 2}]]]]. */
export function places(data, role) {
  const all = Object.entries(object(data.nodes)).filter(([, node]) => Object.hasOwn(object(object(node).roles), role));
  return all.map(([host, node]) => [host, daemons(object(node.roles[role]))]).sort(([a], [b]) => byName(a, b));
}

/** m2 comes before m10. */
export const byName = new Intl.Collator(undefined, { numeric: true }).compare;

/** What the toolbox says of the upgrade of a role, `[mark, text]`; null: there is nothing to say. */
export function upgrade(data, name) {
  const { to, failed, why, waits } = object(object(data.upgrades)[name]);
  if (text(failed)) return ["warn", `${failed} ${failed === to ? "is unstable" : "was rolled back"}${text(why) ? `: ${why}` : ""}`];
  return text(waits) ? ["warn", `the rolling update to ${text(to)} is waiting: ${waits}`] : null;
}

/** The versions that machines have of a role: during an upgrade two. */
function versionsOf(data, name) {
  const all = Object.values(object(data.nodes)).map(node => text(object(object(object(node).roles)[name]).version));
  return [...new Set(all.filter(Boolean))].sort(byName).join(", ") || null;
}

export const daemons = role => Object.entries(object(role.daemons)).map(([name, daemon]) => [name, object(daemon)]);
/** How many instances a daemon has; a number that is no number is none. */
export const instances = daemon => Number(daemon.instances ?? 1) || 0;

/**
 * What the schedule says about a role for people. What changes often stands in the state, which no template
 * sees.
 */
export function about(data, name) {
  const role = object(object(data.roles)[name]), state = object(object(data.state)[name]);
  const frontend = { ...object(role.frontend), ...object(state.frontend) };
  const said = key => frontend[key] ?? role[key];
  return {
    name, role, frontend, state,
    kind: text(frontend.kind) ?? "example",
    title: text(said("title")) ?? name,
    badge: text(said("badge")),
    version: text(state.version) ?? text(role.version) ?? versionsOf(data, name),
    versions: list(role.versions).map(text).filter(Boolean),
    shortinfo: list(said("shortinfo")),
    info: Object.entries(said("info") ?? {}).map(([key, value]) => Array.isArray(value) && value.length === 2 ? value : [key, value]),
  };
}
