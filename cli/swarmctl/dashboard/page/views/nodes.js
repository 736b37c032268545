// The list of nodes, and the page of one.

import { nodeButtons } from "../actions.js";
import { h } from "../dom.js";
import { bytes, count, sentence } from "../format.js";
import { subscribe } from "../live.js";
import { charts, usageHistory } from "../parts/charts.js";
import { meters, nodeBadge, nodeUsage } from "../parts/nodes.js";
import { pathSection } from "../parts/paths.js";
import { folded, isAboutData, isAboutRoutes, problemCard, recoverButton } from "../parts/problems.js";
import { cell, taskTable } from "../parts/tasks.js";
import {
  bar,
  dotted,
  empty,
  heading,
  loaded,
  matching,
  noMatch,
  notFound,
  search,
  section,
  table,
  when,
} from "../parts/ui.js";
import { volumeList, volumeTable, withStandbys } from "../parts/volumes.js";
import { allNodes, currentTasksOf, problemsOf, swarm } from "../swarm.js";
import { href } from "../urls.js";

/** @returns {View} */
export function nodes() {
  const usage = nodeUsage();
  const found = matching(allNodes(), (one) => `${one.Name} ${one.Address} ${one.Role} ${one.State}`);
  const list = table(found, (one) => one.ID, {
    Node: (one) => [h("a.name", { href: href("nodes", one.ID) }, one.Name), h("p.reason", {}, one.Address)],
    State: nodeBadge,
    Role: (one) => sentence(one.Role),
    Tasks: (one) => currentTasksOf(one.ID).length,
    Version: (one) => one.Version,
    Usage: (one) => meters(usage(one.ID)),
  });
  const problems =
    swarm.status?.Problems.filter(
      (problem) =>
        !["service", "stack"].includes(problem.Type) &&
        !isAboutData(problem) &&
        (problem.Type === "node" || !isAboutRoutes(problem)),
    ) ?? [];
  return {
    title: "Nodes",
    content: [
      heading({ title: "Nodes", actions: search("Filter nodes") }),
      problemCard(folded(problems)),
      found.length ? list : noMatch(),
    ],
  };
}

/** What is still on the node, compared with the most that this page has seen there. @param {SwarmNode} one @param {Volume[] | undefined} volumes */
function drainProgress(one, volumes) {
  const tasks = currentTasksOf(one.ID);
  const seen = subscribe(`drain ${one.ID}`, () => ({ state: { tasks: 0 }, stop() {} }));
  seen.tasks = one.Availability === "drain" ? Math.max(seen.tasks, tasks.length) : tasks.length;
  if (one.Availability !== "drain" || one.State === "down") return null;
  const inUse = volumes?.filter((volume) => ["current", "moving"].includes(volume.State)).length ?? 0;
  const isBusy = tasks.length > 0 || problemsOf(one.ID).some(({ Kind }) => Kind === "draining");
  const title = isBusy ? `Draining: ${count(tasks.length, "task")} left` : "Drained: no tasks are left";
  return h(
    "div.card.rollout",
    {},
    h(
      "div",
      {},
      h("strong", {}, title),
      h(
        "p.facts",
        {},
        dotted(
          inUse > 0 && `${count(inUse, "volume")} of services still here`,
          one.DrainedAt > 0 && ["Started ", when(one.DrainedAt)],
        ),
      ),
    ),
    bar("Drain", isBusy ? 1 - tasks.length / seen.tasks : 1, isBusy ? "busy" : "good"),
    isBusy && h("div.cells.large", {}, tasks.map(cell)),
  );
}

/** @param {Place} place @returns {View} */
export function node(place) {
  const one = swarm.nodes.get(place.name) ?? allNodes().find(({ Name }) => Name === place.name);
  if (!one) return notFound("node", place.name, "nodes");
  const [usage, volumes, tasks] = [usageHistory("nodes", one.ID), volumeList(one.ID), currentTasksOf(one.ID)];
  const problems = swarm.status?.Problems.filter(({ ID, Incident }) => ID === one.ID || Incident === one.ID) ?? [];
  const content = [
    heading({
      title: one.Name,
      parent: h("a", { href: href("nodes") }, "Nodes"),
      state: nodeBadge(one),
      facts: [
        sentence(one.Role),
        one.Address,
        count(one.CPUs, "core"),
        bytes(one.MemoryBytes),
        `swarmd ${one.Version}`,
      ],
      actions: [one.State === "down" && recoverButton(one.ID), nodeButtons(one)],
    }),
    problemCard(folded(problems.filter(({ Kind }) => Kind !== "draining"))),
    drainProgress(one, volumes.data?.Volumes),
    h("div.card.capacity", {}, meters(nodeUsage()(one.ID))),
    charts(usage),
    section(
      "Tasks",
      tasks.length ? taskTable(tasks, { usage: usage.data, withNode: false }) : empty("No tasks run on this node"),
    ),
    section(
      "Volumes",
      loaded(volumes, "the volumes", (listed) => {
        const found = withStandbys(listed);
        return found.length ? volumeTable(found, false) : empty("No service has a volume on this node");
      }),
    ),
    pathSection(one),
  ];
  return { title: one.Name, content };
}
