// The releases of an application, with the buttons that roll it back and restart it.
import { ask } from "./act.js";
import { incomingVersion, isRunningJobs } from "./applications.js";
import { el, get, isDenied, live, loginPrompt, post, withCode } from "./live.js";
import { table } from "./view.js";
import { pill, relativeTime } from "./widgets.js";

const REFRESH_SECONDS = 2;
const SHORT_COMMIT_CHARS = 10;
const MAX_VISIBLE_RELEASES = 20;

const shortCommit = release => release.commit?.slice(0, SHORT_COMMIT_CHARS);
const hasFailed = release => ["rolled back", "job failed", "unstable"].includes(release.result) || Boolean(release.undone_by);

/** The noun and the progressive form of each `service_change.action`. */
const SERVICE_ACTIONS = { restart: ["Restart", "Restarting"], stop: ["Stop", "Stopping"], start: ["Start", "Starting"] };

/** Returns a release's `noun`, such as "Stop of worker", and its title while it is in `progress`. */
export function kindOf({ version, rollback_of, is_cancellation, service_change }) {
  if (rollback_of) return { noun: `Rollback to ${rollback_of}`, progress: `Rolling back to ${rollback_of}` };
  if (is_cancellation) return { noun: "Cancellation", progress: "Cancelling" };
  if (!service_change) return { noun: "Deployment", progress: `Rolling out ${version}` };
  const [noun, progress] = SERVICE_ACTIONS[service_change.action], services = service_change.services.join(", ");
  return services ? { noun: `${noun} of ${services}`, progress: `${progress} ${services}` } : { noun, progress };
}

/** Returns the `mark`, `text` and optional `reason` with which a release's result is shown. */
export function resultOf(release, application) {
  if (release.version === incomingVersion(application)) {
    return { mark: "busy", text: !application.status.preparing ? "rolling out" : isRunningJobs(application.status) ? "running jobs" : "preparing" };
  }
  if (release.undone_by) return { mark: "bad", text: "rolled back" };
  const isCurrent = release.version === application.rollout.from, { state, newest } = application.status;
  if (hasFailed(release)) return { mark: "bad", text: isCurrent ? `current, ${release.result}` : release.result, reason: release.reason };
  if (!isCurrent) return { mark: "quiet", text: release.result === "deployed" ? "replaced" : release.result ?? "pending" };
  if (state === "failing") return { mark: "bad", text: "current, failing" };
  if (newest?.version === release.version && newest.phase === "stabilizing") return { mark: "busy", text: "stabilizing" };
  return state === "stopped" ? { mark: "quiet", text: "current, stopped" } : { mark: "good", text: "current" };
}

export class ReleaseHistory {
  /** The releases, newest first. */
  #releases = [];
  #rollbackTarget = null;
  #error = null;
  #showsAll = false;
  #name;
  #onChange;

  constructor(name, onChange) {
    this.#name = name;
    this.#onChange = onChange;
    document.addEventListener("acted", live(() => this.#fetch(), REFRESH_SECONDS, onChange));
  }

  get needsLogin() {
    return isDenied(this.#error);
  }

  #path(operation) {
    return `/v1/applications/${encodeURIComponent(this.#name)}/${operation}`;
  }

  async #fetch() {
    if (this.needsLogin) return;
    try {
      const response = await get(this.#path("releases"));
      [this.#releases, this.#rollbackTarget, this.#error] = [response.releases, response.rollback_target, null];
    } catch (error) {
      this.#error = error;
    }
  }

  #find(version) {
    return this.#releases.find(release => release.version === version);
  }

  /** A rollback or restart has no author, so this returns the author of the release that it repeats. */
  #authorOf(release) {
    const original = this.#find(release.rollback_of ?? release.restart_of);
    return release.author ?? (original?.time < release.time ? this.#authorOf(original) : null);
  }

  /** Describes a version in one line, with its kind, key, age, commit, author and subject if they are available. */
  describe(version) {
    const release = this.#find(version), author = release && this.#authorOf(release);
    return [
      el("code", {}, version || "No release"),
      release ? el("span", {}, `${kindOf(release).noun} by ${release.key}, `, relativeTime(release.time)) : null,
      release?.commit ? el("span", {}, "commit ", el("code", {}, shortCommit(release)), author ? ` by ${author}` : null) : null,
      release?.commit_subject ? el("span", {}, release.commit_subject) : null,
    ];
  }

  /** A rollback or restart has a new version, which would otherwise look like another deployment. */
  rolloutTitle(version) {
    return kindOf(this.#find(version) ?? { version }).progress;
  }

  /** Returns the release that has stopped `service`, if it is still stored and the login may read it. */
  stopOf(service) {
    return this.#releases.find(({ service_change }) => service_change?.action === "stop" && service_change.services.includes(service));
  }

  /** Asks for confirmation, and then starts a rollback or restart. The node refuses it if another release arrives meanwhile. */
  #confirm(operation, parameters, title, question) {
    const body = { ...parameters, newest: this.#releases[0].version };
    return ask(title, question, () => post(this.#path(operation), body).then(() => null), "started");
  }

  #rollbackObstacle(target, isDefaultTarget) {
    if (!target) return "There is no earlier successful release.";
    // During a rollback, the default target is already one release further back.
    if (isDefaultTarget && this.#releases[0].rollback_of && !this.#releases[0].result) return "A rollback is in progress.";
    return target.is_available ? null : "No reachable node has the images of that release.";
  }

  /** Returns a button that rolls back to `release`, by default the previous successful one. */
  rollbackButton(release, isPrimary = false) {
    // The page's header shows that a login may only read.
    if (this.needsLogin) return this.#error.status === 403 ? null : loginPrompt("Rollbacks and restarts", this.#error);
    const target = release ?? this.#find(this.#rollbackTarget);
    const obstacle = this.#rollbackObstacle(target, !release);
    const onclick = () => {
      const question = "This release replaces the current one in a rolling update. Jobs do not run, and database migrations are not undone.";
      const { more } = this.#confirm("rollback", { version: target.version }, `Roll back ${this.#name}`, question);
      more.append(el("p", { class: "facts tile" }, this.describe(target.version)));
      if (hasFailed(target)) more.append(el("p", { class: "bad" }, "This release has failed before."));
    };
    return el("button", { class: isPrimary && !obstacle ? "primary" : null, disabled: Boolean(obstacle), title: obstacle, onclick }, release ? "Roll back to this" : "Roll back");
  }

  /** Returns a button that restarts `service`, by default all services. */
  restartButton(application, service) {
    if (this.needsLogin) return null;
    // The restart of a stopped service starts it.
    const isStopped = application.processes[service]?.state === "stopped", verb = isStopped ? "Start" : "Restart";
    const question = isStopped ? null : "The instances restart in a rolling update. A service with a single instance may be unavailable while it restarts.";
    const onclick = () => this.#confirm("restart", { service }, `${verb} ${service ?? "all services"} of ${this.#name}`, question);
    const disabled = !this.#find(application.rollout.from) || Boolean(incomingVersion(application));
    return el("button", { disabled, onclick }, service ? verb : "Restart all");
  }

  #row(release, application) {
    const rollback = this.#find(release.undone_by), author = this.#authorOf(release);
    const { mark, text, reason = rollback && `by ${rollback.key}` } = resultOf(release, application);
    const isActive = [application.rollout.to, incomingVersion(application)].includes(release.version);
    return el("tr", {},
      el("td", {}, el("code", { class: "name" }, release.version), el("div", { class: "quiet" }, `${kindOf(release).noun} by ${release.key}`)),
      el("td", {}, pill(mark, text), reason ? el("div", { class: "quiet" }, withCode(reason)) : null),
      el("td", {}, el("code", { title: release.commit }, shortCommit(release) ?? "–"), release.dirty ? el("span", { class: "badge" }, "dirty") : null,
        author ? el("span", { class: "quiet" }, ` by ${author}`) : null,
        release.commit_subject ? el("div", { class: "quiet" }, release.commit_subject) : null),
      el("td", { class: "quiet" }, relativeTime(release.time)),
      el("td", {}, el("div", { class: "actions" }, isActive ? null : this.rollbackButton(release))));
  }

  table(application) {
    if (this.needsLogin) return loginPrompt("The releases", this.#error);
    const visible = this.#showsAll ? this.#releases : this.#releases.slice(0, MAX_VISIBLE_RELEASES);
    const showAll = () => {
      this.#showsAll = true;
      this.#onChange();
    };
    return [
      this.#error ? el("p", { class: "bad" }, `Cannot load the releases: ${this.#error.message}`) : null,
      visible.length ? table(["Release", "Result", "Commit", "Time", ""], visible.map(release => this.#row(release, application)))
        : el("p", { class: "quiet" }, "No releases."),
      visible.length < this.#releases.length ? el("button", { onclick: showAll }, `Show all ${this.#releases.length}`) : null,
    ];
  }

  /** Returns the releases in the form of a plot's `marks`. */
  chartMarks() {
    const label = release => release.rollback_of ? "rollback" : release.is_cancellation ? "cancel"
      : release.service_change?.action ?? release.commit?.slice(0, 7) ?? release.version;
    return this.#releases.map(release => ({ at: release.time, label: label(release), isBad: hasFailed(release) }));
  }
}
