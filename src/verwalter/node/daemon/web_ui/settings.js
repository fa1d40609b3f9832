// The tab Settings of an application: its domains, and the names of its variables. The node never sends their values.
import { servicesOf } from "./applications.js";
import { el, get, isDenied, loginPrompt, withCode } from "./live.js";
import { domainLink, table } from "./view.js";
import { loading, sectionHeading } from "./widgets.js";

const RETRY_INTERVAL_MS = 5000;
const KIND_LABELS = { plain: "Variable", secret: "Secret", secret_file: "Secret file" };

const hint = text => el("p", { class: "quiet" }, withCode(text));

function domainTable(application) {
  const [webService] = servicesOf(application).find(([, service]) => service.is_web) ?? [];
  const rows = application.domains.map(domain =>
    el("tr", {}, el("td", { class: "name wrap" }, domainLink(domain)), el("td", {}, application.domain_services?.[domain] || webService || "–")));
  return rows.length ? table(["Domain", "Service"], rows) : hint("This application has no domain.");
}

const variableRow = ({ name, kind, processes }) => el("tr", {},
  el("td", {}, el("code", { class: "name wrap" }, name)),
  el("td", { class: "quiet" }, KIND_LABELS[kind] ?? kind),
  el("td", {}, processes.join(", ")));

export class ApplicationSettings {
  /** The latest response, or null before the first one. */
  #response = null;
  #error = null;
  #fetchedAt = -Infinity;
  #name;
  #onChange;

  constructor(name, onChange) {
    this.#name = name;
    this.#onChange = onChange;
  }

  async #fetch() {
    this.#fetchedAt = Date.now();
    try {
      [this.#response, this.#error] = [await get(`/v1/applications/${encodeURIComponent(this.#name)}/variables`), null];
    } catch (error) {
      this.#error = error;
    }
    this.#onChange();
  }

  #variableTable(version) {
    if (isDenied(this.#error)) return loginPrompt("The variables", this.#error);
    // The variables change only with the release.
    if (this.#response?.version !== version && Date.now() - this.#fetchedAt > RETRY_INTERVAL_MS) this.#fetch();
    if (this.#error) return el("p", { class: "bad" }, "Cannot load the variables: ", withCode(this.#error.message));
    if (!this.#response) return loading();
    const rows = this.#response.variables.map(variableRow);
    return [
      rows.length ? table(["Name", "Type", "Used by"], rows) : hint("There are no variables."),
      this.#response.is_complete ? null : hint("The list lacks the variables of an image that this node cannot read."),
    ];
  }

  sections(application) {
    const name = this.#name, { from, to } = application.rollout;
    return [
      el("section", { id: "domains" }, sectionHeading("Domains"), domainTable(application),
        hint(`To add a domain, run \`verwalter domains add ${name} DOMAIN\`.`)),
      el("section", { id: "variables" }, sectionHeading("Environment variables"), el("div", { class: "stacked" }, this.#variableTable(from || to || null)),
        hint(`Values are not shown. To change a secret, run \`vagga secret --on ${name} NAME\`, and deploy.`)),
    ];
  }
}
