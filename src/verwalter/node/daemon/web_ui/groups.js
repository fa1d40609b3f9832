// Roles of the toolbox's driver `api`: groups of services, each with a version, that are updated in stages.
import { el } from "./live.js";
import { list, object, text } from "./schedule.js";
import { table } from "./view.js";

/** `all`: see role.js. */
export function groups(all) {
  const { name, about, hasLeader, press } = all, found = Object.entries(object(about.state.groups));
  // The driver refuses what it does not know, so nothing else is sent.
  const tell = (title, action, question) => press(`${name}: ${title}`, { role: name, ...action }, question);
  const button = (title, action, question, mark) =>
    el("button", { disabled: !hasLeader, class: mark, onclick: () => tell(title, action, question) }, title);
  const form = (title, submit, ...fields) => {
    const onsubmit = event => { event.preventDefault(); submit(new FormData(event.target)); };
    return el("form", { onsubmit }, fields, el("button", { disabled: !hasLeader }, title));
  };
  const tools = { all, tell, button, form };
  return [
    el("h2", {}, "Groups"),
    found.map(([group, state]) => section(tools, group, object(state))),
    el("details", {}, el("summary", {}, "New group"), form("Create", data => {
      tell(`Create ${data.get("name")}`, { action: "create_group", group_name: data.get("name"), version: data.get("version") });
    },
      field("Name", el("input", { name: "name", required: true })), field("Version", choice("version", about.versions)))),
  ];
}

const field = (label, input) => el("label", {}, el("span", { class: "quiet" }, label), input);
const choice = (name, values, chosen) => el("select", { name }, values.map(value => el("option", { selected: value === chosen }, value)));

function section(tools, group, state) {
  const { all: { about }, button } = tools, info = object(about.role.version_info);
  const others = about.versions.filter(version => version !== state.version);
  const way = version => object(object(info[version]).group_pipelines)[group];
  const rows = others.map(version => el("tr", {}, el("td", {}, version), el("td", {}, stages(way(version))), el("td", {},
    button(`Update ${group} to ${version}`, { action: "start_update", group, to_version: version }, "The update runs stage by stage."),
    button(`Switch ${group} to ${version} immediately`, { action: "force_version", group, to_version: version },
      "All instances are replaced at the same time, without update stages."))));
  return el("section", { class: "tile group" },
    el("b", {}, group, el("span", { class: "quiet" }, ` ${text(state.version) ?? "–"}`)),
    state.update ? update(tools, group, object(state.update)) : null,
    rows.length && !state.update ? el("details", {}, el("summary", {}, "Other versions"), table(["Version", "Stages", ""], rows)) : null,
    services(tools, group, state),
    el("p", { class: "buttons" },
      state.auto_update ? button(`Stop automatic updates of ${group}`, { action: "disable_auto_update", group })
        : button(`Update ${group} automatically`, { action: "enable_auto_update", group }, "Each new version is rolled out automatically."),
      button(`Delete ${group}`, { action: "delete_group", group }, `Delete the group ${group} with all of its services?`, "bad")));
}

const stages = pipeline => list(pipeline).map(stage => text(object(stage).name)).join(" → ") || "–";

/** The stages of an update, and what can be done in the one that is reached. */
function update(tools, group, state) {
  const all = list(state.pipeline).map(object), now = all.findIndex(stage => stage.name === state.step), stage = all[now] ?? {};
  const act = (title, update_action, question) =>
    tools.button(title, { action: "update_action", group, update_action, step: state.step }, question);
  const back = state.direction === "backward", stands = ["pause", "error"].includes(state.direction);
  const mode = back ? stage.backward_mode : stage.forward_mode;
  const how = { __proto__: null, pause: "paused", error: "failed", backward: "rolling back" }[state.direction];
  return el("div", {},
    el("p", {}, `${text(state.source_ver)} → ${text(state.target_ver)}`,
      how ? el("span", { class: "warn" }, ` ${how}`) : null),
    el("ol", { class: "stages" }, all.map((one, index) => {
      const look = { class: index === now ? "now" : index < now ? "good" : "quiet", "aria-current": index === now ? "step" : null };
      return el("li", look, text(one.name), index === now && state.smooth_step ? ` ${state.smooth_step} of ${one.substeps}` : null);
    })),
    el("p", { class: "buttons" },
      mode === "manual" && !stands ? act("Proceed", "proceed") : null,
      String(mode).startsWith("ack") && !stands ? [act("Mark as done", "ack"), act("Mark as failed", "error")] : null,
      stands ? act("Resume", "resume") : act("Pause", "pause"),
      back ? null : act("Roll back", "revert", `Roll back to ${text(state.source_ver)}, stage by stage.`),
      act("Skip this stage", "skip")));
}

function services(tools, group, { services, version }) {
  const { all, button, form, tell } = tools;
  const hosts = [...new Set([...Object.keys(object(all.data.nodes)), ...all.peers.map(peer => peer.hostname)])].sort();
  const box = (host, checked) => el("label", {}, el("input", { type: "checkbox", name: "servers", value: host, checked }), ` ${host}`);
  const machines = chosen => el("fieldset", {}, el("legend", { class: "quiet" }, "Nodes"),
    hosts.map(host => box(host, chosen.includes(host))));
  const number = value => field("Instances per node", el("input", { name: "number", type: "number", min: 0, required: true, value }));
  const rows = Object.entries(object(services)).map(([service, state]) => {
    const servers = list(object(state).servers).map(String), each = Number(object(state).number_per_server) || 0;
    const kind = service === state.service ? null : el("span", { class: "quiet" }, ` ${text(state.service)}`);
    return el("tr", {}, el("td", {}, service, kind),
      el("td", { class: "number" }, each), el("td", {}, servers.join(", ") || "–"),
      el("td", {}, el("details", {}, el("summary", {}, "Change"),
        form("Set instances", data => {
          const number_per_server = Number(data.get("number"));
          tell(`${service}: ${number_per_server} per node`,
            { action: "set_number_per_server", group, service, number_per_server });
        }, number(each)),
        form("Set nodes", data => {
          tell(`${service}: set nodes`, { action: "set_servers", group, service, servers: data.getAll("servers") });
        }, machines(servers)),
        button(`Delete ${service}`, { action: "delete_daemon", group, name: service }, `Delete the service ${service}?`, "bad"))));
  });
  const add = data => tell(`Add ${data.get("name")} to ${group}`, {
    action: "add_daemon", group, new_name: data.get("name"), service: data.get("service"),
    servers: data.getAll("servers"), number_per_server: Number(data.get("number")),
  });
  const known = Object.keys(object(object(object(all.about.role.version_info)[version]).daemons));
  return [
    rows.length ? table(["Service", "Instances per node", "Nodes", ""], rows) : el("p", { class: "quiet" }, "This group has no services."),
    el("details", {}, el("summary", {}, "New service"), form("Add", add, field("Name", el("input", { name: "name", required: true })),
      field("Daemon", choice("service", known)), number(1), machines([]))),
  ];
}
