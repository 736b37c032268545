// Services as a table, and the tasks of one by revision.

import { h } from "../dom.js";
import { count, sentence } from "../format.js";
import { currentTasksOf, rewindOf, swarm } from "../swarm.js";
import { href, serviceHref, withQuery } from "../urls.js";
import { cell, legend } from "./tasks.js";
import { badge, bar, dotted, muted, table, toneOf, when } from "./ui.js";

const CELLS_MAX = 1000;
const NAMED_ROUTES_MAX = 3;

/** @param {Service} service */
const ports = (service) =>
  service.Ports.map((port) => `${port.PublishedPort ?? "*"} → ${port.TargetPort}/${port.Protocol ?? "tcp"}`).join(", ");

/** The scheme is never the label's. A wildcard has no address. @param {string} name */
export const routeLink = (name) =>
  name.startsWith("*.")
    ? h("span", {}, name)
    : h("a", { href: `https://${name}`, target: "_blank", rel: "noopener noreferrer" }, name);

/** The first routes, and the published ports. @param {Service} service */
export function routesAndPorts(service) {
  const { Routes = [], Name } = service;
  const more = Routes.length - NAMED_ROUTES_MAX;
  const all = more > 0 && h("a.muted", { href: withQuery(href("routes"), { q: Name }) }, `${more} more`);
  return dotted(...Routes.slice(0, NAMED_ROUTES_MAX).map(routeLink), all, ports(service));
}

/** @param {string} stack */
export const stackLink = (stack) => h("a", { href: href("stacks", stack) }, stack);

/** A job that is not running has the outcome of its last run. @param {Service} service */
export function serviceBadge({ Condition, Job, Stack }) {
  if (!Job) return badge(rewindOf(Stack)?.LocksStack ? "rewinding" : Condition);
  if (Condition === "running") return badge("pending", "Running");
  return badge(Condition === "idle" ? (Job.LastRun?.Outcome ?? "idle") : Condition);
}

/** @param {Service[]} services */
export const serviceTable = (services, withStack = true) =>
  table(services, (service) => service.ID, {
    Service: (service) => [h("a.name", { href: serviceHref(service) }, service.Name), h("p.reason", {}, service.Image)],
    State: serviceBadge,
    Tasks: ({ Job, Running, Desired, Condition }) =>
      Job
        ? muted(sentence(Job.Kind))
        : h(
            "div.replicas",
            {},
            h("span", {}, `${Running}/${Desired}`),
            bar("Running tasks", Running / Desired, toneOf(Condition)),
          ),
    ...(withStack && { Stack: (service) => service.Stack && stackLink(service.Stack) }),
    "Routes and ports": routesAndPorts,
    Deployed: (service) => when(service.Revisions.at(-1)?.At),
  });

/** @param {Service} service */
function rolloutText({ Rollout, Condition, Actions }) {
  if (!Rollout) return "";
  if (Condition !== "canary" || Rollout.WaitsFor) return sentence(Rollout.WaitsFor || Rollout.Message);
  return Actions.includes("promote")
    ? "The canaries are healthy. Promote them to update the other tasks, or roll back"
    : "The canaries must stay healthy for the monitor period before they can be promoted";
}

/** The new tasks beside the old ones. @param {Service} service @param {Child} [aside] */
export function rollout(service, aside) {
  const tasks = currentTasksOf(service.ID);
  const numbers = [...new Set([service.Revision, ...tasks.map((task) => task.Revision || service.Revision)])].sort(
    (a, b) => b - a,
  );
  const updated = tasks.filter((task) => task.Revision === service.Revision && task.Condition === "running").length;
  const groups = numbers.map((number) => {
    const some = tasks.filter((task) => (task.Revision || service.Revision) === number);
    const isNew = number === service.Revision;
    const label = numbers.length > 1 || service.Rollout ? (isNew ? "New" : "Old") : "Current";
    return h(
      "div.revision-group",
      { key: number, class: !isNew && "old" },
      h("h3", {}, `${label} tasks`, muted(` · revision ${number}`)),
      h("div.cells.large", {}, some.slice(0, CELLS_MAX).map(cell)),
      legend(some),
    );
  });
  const { Rollout } = service;
  const isPartial = tasks.length < service.Running && Boolean(swarm.status?.OmittedTasks);
  const title =
    Rollout && !isPartial
      ? `${updated} of ${count(service.Desired, "task")} updated`
      : `${service.Running} of ${count(service.Desired, "task")} running`;
  return h(
    "div.card.rollout",
    { key: service.ID },
    h(
      "div.rollout-head",
      {},
      h(
        "div",
        {},
        h("strong", {}, title),
        Rollout && h("p.facts", {}, dotted(rolloutText(service), ["started ", when(Rollout.StartedAt)])),
      ),
      aside,
    ),
    Rollout && !isPartial && bar("Updated tasks", updated / service.Desired, toneOf(service.Condition)),
    h("div.revision-groups", {}, groups),
  );
}
