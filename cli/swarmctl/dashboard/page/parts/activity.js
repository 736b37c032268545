// Recent deploys, runs and failures, newest first.

import { h } from "../dom.js";
import { secondsOf, sentence } from "../format.js";
import { href, serviceHref } from "../router.js";
import { nodeName, taskName, tasksOf } from "../swarm.js";
import { icon } from "./icons.js";
import { dotted, empty, toneOf, when } from "./ui.js";

const SHOWN_MAX = 8;
/** @typedef {{at: number, outcome: string, link: string, name: string, what: string, detail: string, by?: string}} Entry */

/** @param {Service} service @returns {Generator<Entry>} */
function* entriesOf(service) {
  const name = service.Name;
  const run = service.Job?.LastRun;
  for (const { Revision, At, Outcome, Message, Reason, Author } of service.Revisions) {
    if (run?.Cause === "deploy" && run.Revision === Revision) continue; // the run says the same
    const isOnlyStored = Outcome === "succeeded" && service.Job?.Schedule; // it may not have run yet
    const what = `revision ${Revision} ${Outcome === "pending" ? "deploying" : isOnlyStored ? "scheduled" : Outcome}`;
    yield {
      at: At,
      outcome: Outcome,
      link: serviceHref(service, "history"),
      name,
      what,
      detail: Reason || Message,
      by: Author,
    };
  }
  if (run) {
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

/** @param {Service[]} services */
export function activity(services) {
  const entries = services.flatMap((service) => [...entriesOf(service)]).sort((a, b) => b.at - a.at);
  if (!entries.length) return empty("Nothing has happened yet", h("p", {}, "Deploys and failures appear here."));
  const rows = entries
    .slice(0, SHOWN_MAX)
    .map(({ at, outcome, link, name, what, detail, by }) =>
      h(
        "li",
        { key: `${name} ${at}`, class: toneOf(outcome) },
        icon(toneOf(outcome)),
        h(
          "div",
          {},
          h("a", { href: link }, name),
          ` ${what}`,
          detail && h("p.reason", { title: detail }, sentence(detail)),
          h("p.facts", {}, dotted(when(at), by && `by ${by}`)),
        ),
      ),
    );
  return h("ol.card.activity", {}, rows);
}
