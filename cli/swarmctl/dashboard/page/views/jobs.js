// The list of jobs, and the runs of one.

import { serviceButtons } from "../actions.js";
import { resource } from "../api.js";
import { h } from "../dom.js";
import { duration, secondsOf, sentence } from "../format.js";
import { serviceLogs } from "../parts/logs.js";
import { serviceBadge } from "../parts/services.js";
import { taskTable } from "../parts/tasks.js";
import {
  badge,
  command,
  empty,
  heading,
  loaded,
  matching,
  muted,
  noMatch,
  search,
  section,
  table,
  when,
} from "../parts/ui.js";
import { allServices, currentTasksOf, now } from "../swarm.js";
import { parameter, serviceHref } from "../urls.js";

/** @param {Service["Job"]} job */
const nextRun = (job) => (job?.Suspended ? badge("paused", "Suspended") : job?.NextRunAt && when(job.NextRunAt));

/** @param {NonNullable<Service["Job"]>} job */
export const jobFacts = (job) =>
  job.Schedule
    ? [["schedule ", h("code", {}, job.Schedule)], job.Suspended ? "suspended" : ["next run ", nextRun(job)]]
    : [job.Kind];

/** @returns {View} */
export function jobs() {
  const all = allServices().filter((one) => one.Job);
  const found = matching(all, (one) => `${one.Name} ${one.Image}`);
  const list = table(found, (one) => one.ID, {
    Job: (one) => [
      h("a.name", { href: serviceHref(one) }, one.Name),
      h("p.reason", {}, one.Job?.LastRun?.Reason || one.Image),
    ],
    State: serviceBadge,
    Schedule: ({ Job }) =>
      Job?.Schedule
        ? h("code", {}, Job.Schedule)
        : muted(Job?.Kind === "migration" ? "each new revision" : "each deploy"),
    "Last run": ({ Job }) => when(Job?.LastRun?.StartedAt),
    "Next run": ({ Job }) => nextRun(Job),
    Actions: (one) => serviceButtons(one, ["trigger"]),
  });
  const none = empty(
    "There are no jobs yet",
    h("p", {}, "A job runs to completion, once or on a schedule."),
    command("service", "create", "--name", "report", "--schedule", "@daily", "IMAGE"),
  );
  return {
    title: "Jobs",
    content: [
      heading({ title: "Jobs", actions: search("Filter jobs") }),
      !all.length ? none : found.length ? list : noMatch(),
    ],
  };
}

/** The runs of a job, and the logs of the one that the URL names, or of the latest. @param {Service} job */
export function runs(job) {
  /** @type {import("../api.js").Resource<Run[]>} */
  const listed = resource(`/swarmd/services/${job.ID}/runs`, { version: job.Version });
  return loaded(listed, "the runs", (all) => {
    if (!all.length)
      return empty(
        "This job has not run yet",
        job.Job?.NextRunAt && h("p", {}, "Its first run starts ", nextRun(job.Job), "."),
      );
    const chosen = parameter("run") || String(all.at(-1)?.Run);
    const list = table(all.toReversed(), (run) => String(run.Run), {
      Run: (run) => [
        h(
          "a.name",
          { href: `${serviceHref(job)}?run=${run.Run}`, "aria-current": String(run.Run) === chosen && "true" },
          `Run ${run.Run}`,
        ),
        run.Reason && h("p.reason", {}, sentence(run.Reason)),
      ],
      State: (run) => badge(run.Outcome, run.Outcome === "pending" ? "Running" : undefined),
      Cause: (run) => sentence(run.Cause),
      Started: (run) => when(run.StartedAt),
      Duration: (run) => duration((secondsOf(run.EndedAt) || now()) - secondsOf(run.StartedAt)),
      "Exit code": (run) => run.ExitCode,
    });
    const tasks = currentTasksOf(job.ID);
    return [
      list,
      tasks.length > 0 && section("Tasks", taskTable(tasks)),
      section(`Logs of run ${chosen}`, serviceLogs([job], ["service", "logs", "--run", chosen, job.Name], chosen)),
    ];
  });
}
