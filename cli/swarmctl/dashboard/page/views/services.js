// The list of stacks and services, and the page of one service or job.

import { serviceButtons } from "../actions.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { charts, usageHistory } from "../parts/charts.js";
import { failures } from "../parts/failures.js";
import { serviceHistory } from "../parts/history.js";
import { serviceLogs } from "../parts/logs.js";
import { problemCard } from "../parts/problems.js";
import { requestsTab, serviceRequests } from "../parts/requests.js";
import { replicasText, scalingDecisions } from "../parts/scaling.js";
import { rollout, routesAndPorts, serviceBadge, serviceTable, stackLink } from "../parts/services.js";
import { taskTable } from "../parts/tasks.js";
import { command, empty, heading, loaded, matching, noMatch, notFound, search, section, tabs } from "../parts/ui.js";
import { volumeList, volumeTable, withStandbys } from "../parts/volumes.js";
import { allServices, cloneOf, currentTasksOf, findService, problemsOf, tasksOf } from "../swarm.js";
import { href } from "../urls.js";
import { jobFacts, runs } from "./jobs.js";
import { cloneFacts, stackBadge } from "./stack.js";

/** @param {Service[]} all */
function stackCards(all) {
  const names = matching([...new Set(all.map((one) => one.Stack).filter(Boolean))].sort(), (name) => name);
  const cards = names.map((name) => {
    const members = all.filter((one) => one.Stack === name);
    return h(
      "a.card.stack",
      { key: name, href: href("stacks", name) },
      h("div.node-title", {}, h("h3", {}, name), stackBadge(members)),
      h(
        "p.facts",
        {},
        `${count(members.length, "service")} · ${count(
          members.reduce((sum, one) => sum + one.Running, 0),
          "running task",
        )}`,
      ),
      cloneOf(name) && h("p.facts", {}, cloneFacts(name)),
    );
  });
  return cards.length > 0 && section("Stacks", h("div.stacks", {}, cards));
}

/** @returns {View} */
export function services() {
  const all = allServices();
  const lasting = all.filter((one) => !one.Job);
  const found = matching(lasting, (one) => `${one.Name} ${one.Image} ${one.Stack} ${one.Condition}`);
  const none = empty(
    "There are no services yet",
    h("p", {}, "Deploy a Compose file, and its services appear here."),
    command("stack", "deploy", "-c", "compose.yaml", "app"),
  );
  const content = [
    heading({ title: "Services", actions: search("Filter services") }),
    stackCards(all),
    lasting.length ? section("All services", found.length ? serviceTable(found) : noMatch()) : none,
  ];
  return { title: "Services", content };
}

/** Its copies, stale ones included, and their standbys. @param {Service} one */
function volumes(one) {
  if (!one.HasVolumes) return null;
  const list = loaded(volumeList(), "the volumes", (listed) => {
    const own = withStandbys(listed).filter((volume) => volume.Services.includes(one.Name));
    return own.length ? volumeTable(own) : empty("No task has created a named volume yet");
  });
  return section("Volumes", list);
}

/** @param {Service} one */
function status(one) {
  const usage = usageHistory("services", one.ID);
  const tasks = currentTasksOf(one.ID);
  const ended = tasksOf(one.ID)
    .filter((task) => task.Ended)
    .sort((a, b) => b.Since - a.Since);
  const why = one.Scaling?.Sleeping ? "It sleeps until its next request." : "It is scaled to 0 replicas.";
  const none = empty("This service has no tasks", one.Desired === 0 && !one.Global && h("p", {}, why));
  return [
    rollout(one),
    charts(usage),
    section("Tasks", tasks.length ? taskTable(tasks, { usage: usage.data }) : none),
    volumes(one),
    scalingDecisions(one),
    ended.length > 0 && section("Recently ended", taskTable(ended)),
  ];
}

/** @param {Service} one @param {Place} place */
function tab(one, place) {
  if (place.tab === "history") return serviceHistory(one);
  if (place.tab === "failures") return failures(one);
  if (place.tab === "requests") return serviceRequests("service", one.Name, [one]);
  if (place.tab === "logs") return serviceLogs([one], ["service", "logs", "--follow", one.Name]);
  return one.Job ? runs(one) : status(one);
}

/** @param {Place} place @returns {View} */
export function service(place) {
  const one = findService(place.name);
  if (!one) return notFound(place.section === "jobs" ? "job" : "service", place.name, place.section);
  const list = one.Job ? h("a", { href: href("jobs") }, "Jobs") : h("a", { href: href("services") }, "Services");
  const mode = one.Global ? "on every node" : replicasText(one);
  const addresses = routesAndPorts(one);
  const content = [
    heading({
      title: one.Name,
      parent: [list, one.Stack && stackLink(one.Stack)],
      state: serviceBadge(one),
      facts: [h("code", {}, one.Image), ...(one.Job ? jobFacts(one.Job) : [mode, addresses.length > 0 && addresses])],
      actions: serviceButtons(one),
    }),
    problemCard(problemsOf(one.ID)),
    tabs(place, [one.Job ? "Runs" : "Status", ...requestsTab([one]), "Logs", "Failures", "History"]),
    tab(one, place),
  ];
  return { title: one.Name, content };
}
