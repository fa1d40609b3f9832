// The firing alerts and the silences of all alerts, as lines for the list of the cluster's problems.
import { duration, get, live } from "./live.js";

const REFRESH_SECONDS = 10;
const NODE_TIMEOUT_MS = 1500;
/** The list already has these problems, from verwalter's status. */
const RULES_IN_STATUS = new Set(["crash-loop", "not-ready", "schedule-not-applied", "scheduling-problem", "verwalter-error",
  "request-path-broken", "application-failing", "backup-failed", "machine-silent"]);

export const ALERTS_URL = "/v1/cantal/alerts";

/** Returns `{mark, title, text, rule, application}` for each line. `machines` has the response of each node. */
export function alertLines(machines) {
  const nodes = Object.values(machines).filter(node => node.values);
  const silences = nodes.flatMap(({ values: { silences = [], time } }) =>
    silences.filter(({ matchers }) => !Object.keys(matchers).length).map(({ until, comment }) => ({ seconds: (until - time) / 1000, comment })));
  const silenceLines = silences.sort((a, b) => b.seconds - a.seconds).slice(0, 1).map(({ seconds, comment }) =>
    ({ mark: "warn", title: `All alerts are silenced for ${duration(seconds)}`, text: comment }));
  const firingLines = nodes.flatMap(({ name, values }) => values.alerts
    .filter(alert => !alert.is_built_in || !RULES_IN_STATUS.has(alert.rule))
    .map(({ rule, text, severity, owner, silenced_until }) => ({
      rule,
      application: owner?.application,
      mark: severity === "critical" && !silenced_until ? "bad" : "warn",
      title: `Alert ${rule}${Object.keys(machines).length > 1 && !owner ? ` on ${name}` : ""}${silenced_until ? " (silenced)" : ""}`,
      text,
    })));
  return [...silenceLines, ...firingLines];
}

/** Calls `onChange` with the lines after each poll. The status reports an agent that does not respond. */
export function watchAlerts(onChange) {
  const fetchAlerts = () => get(`/v1/cantal/v2/cluster/alerts?wait=${NODE_TIMEOUT_MS}`).catch(() => ({ machines: {} }));
  live(fetchAlerts, REFRESH_SECONDS, ({ machines }) => onChange(alertLines(machines)));
}
