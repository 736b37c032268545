// Recent releases, runs, failures, lost hosts, failovers and drains, newest first.

import { h } from "../dom.js";
import { secondsOf, sentence } from "../format.js";
import { cloneOf, nodeName, swarm, taskName, tasksOf } from "../swarm.js";
import { href, serviceHref } from "../urls.js";
import { icon } from "./icons.js";
import { dotted, empty, paged, toneOf, when } from "./ui.js";

const ENTRIES_PER_PAGE = 8;
const OUTCOME_WORDS = new Map([
  ["pending", "deploying"],
  ["rolled-back", "(rollback) succeeded"],
]);
/** The words for each kind, and a state with its tone. */
const NODE_EVENTS = new Map([
  ["lost", ["was lost", "down"]],
  ["failover", ["failed over", "rolled-back"]],
  ["recovery", ["was recovered", "succeeded"]],
  ["drain", ["was drained", "drained"]],
]);
/** @typedef {{at: number, outcome: string, link: string, name: string, what: string, detail: string, by?: string, images?: string[]}} Entry */

/** @param {Deploy} deploy @param {string} name @param {string} noun @param {string} link @returns {Entry} */
function deployEntry({ Revision, At, Outcome, Message, Reason, Author, Images }, name, noun, link) {
  const what = `${noun} ${Revision} ${OUTCOME_WORDS.get(Outcome) ?? Outcome}`;
  return { at: At, outcome: Outcome, link, name, what, detail: Reason || Message, by: Author, images: Images };
}

/** @param {Deploy} release */
function releaseEntry(release) {
  const name = release.Name ?? "";
  return deployEntry(release, name, "release", href("stacks", name, "history"));
}

/** @param {Service} service @returns {Generator<Entry>} */
function* entriesOf(service) {
  if (cloneOf(service.Stack)?.IsRehearsal) return;
  const name = service.Name;
  const run = service.Job?.LastRun;
  for (const deploy of service.Revisions) {
    if (deploy.InRelease) continue;
    if (run?.Cause === "deploy" && run.Revision === deploy.Revision) continue; // the run says the same
    const isOnlyStored = deploy.Outcome === "succeeded" && service.Job?.Schedule; // it may not have run yet
    const entry = deployEntry(deploy, name, "revision", serviceHref(service, "history"));
    if (isOnlyStored) yield { ...entry, what: `revision ${deploy.Revision} scheduled` };
    else if (deploy.Outcome === "pending" && service.Condition === "stopped")
      yield { ...entry, outcome: "stopped", what: `revision ${deploy.Revision} has no tasks` };
    else yield entry;
  }
  if (run) {
    if (run.Cause === "deploy" && service.Revisions.some((one) => one.InRelease && one.Revision === run.Revision))
      return;
    const what = `run ${run.Run} ${run.Outcome === "pending" ? "started" : run.Outcome}`;
    yield {
      at: secondsOf(run.EndedAt ?? run.StartedAt),
      outcome: run.Outcome,
      link: serviceHref(service),
      name,
      what,
      detail: run.Reason ?? "",
    };
    return;
  }
  // Only the latest failure of each service, so that one crash loop does not hide everything else.
  const [task] = tasksOf(service.ID)
    .filter((one) => one.Condition === "failed")
    .sort((a, b) => b.Since - a.Since);
  if (!task) return;
  const what = task.Node ? `failed on ${nodeName(task.Node)}` : "failed";
  yield {
    at: task.Since,
    outcome: "failed",
    link: href("tasks", task.ID),
    name: taskName(task),
    what,
    detail: task.Reason ?? "",
  };
}

/** @param {NodeEvent} event @returns {Entry} */
function nodeEntry({ Node, Name, Kind, At, Detail }) {
  const [what = Kind, outcome = Kind] = NODE_EVENTS.get(Kind) ?? [];
  const link = swarm.nodes.has(Node) ? href("nodes", Node) : href("nodes");
  return { at: At, outcome, link, name: Name, what, detail: Detail };
}

/** @param {SwarmNode} node */
const drainEntry = ({ ID, Name, DrainedAt }) => nodeEntry({ Node: ID, Name, Kind: "drain", At: DrainedAt, Detail: "" });

/** @param {Service[]} services @param {SwarmStatus} status */
export function activity(services, { Releases = [], NodeEvents = [] }) {
  const entries = [
    ...Releases.map(releaseEntry),
    ...NodeEvents.map(nodeEntry),
    ...[...swarm.nodes.values()].filter((node) => node.DrainedAt > 0).map(drainEntry),
    ...services.flatMap((service) => [...entriesOf(service)]),
  ].sort((a, b) => b.at - a.at);
  if (!entries.length) return empty("Nothing has happened yet", h("p", {}, "Deploys and failures appear here."));
  const [shown, more] = paged(entries, ENTRIES_PER_PAGE);
  const rows = shown.map(({ at, outcome, link, name, what, detail, by, images = [] }) =>
    h(
      "li",
      { key: `${name} ${at} ${what}`, class: toneOf(outcome) },
      icon(toneOf(outcome)),
      h(
        "div",
        {},
        h("a", { href: link }, name),
        ` ${what}`,
        detail && h("p.reason", { title: detail }, sentence(detail)),
        images.length > 0 &&
          h(
            "p.tags",
            {},
            images.map((image) => h("code", {}, image)),
          ),
        h("p.facts", {}, dotted(when(at), by && `by ${by}`)),
      ),
    ),
  );
  return [h("ol.card.activity", {}, rows), more];
}
