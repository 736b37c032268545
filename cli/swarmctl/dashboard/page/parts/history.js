// The revisions of a service and the releases of a stack, each with its difference from the one before.

import { rollbackButton, stackRollbackButton } from "../actions.js";
import { resource } from "../api.js";
import { h } from "../dom.js";
import { latency, secondsOf, sentence } from "../format.js";
import { swarm } from "../swarm.js";
import { href, parameter, serviceHref, setParameter } from "../urls.js";
import { badge, command, dotted, empty, loaded, muted, when } from "./ui.js";

const DIFFERENCES_MAX = 10;
const RESTORABLE = ["succeeded", "untested"];

/** A spec as lines of "path: value". Variables get a line each. @param {unknown} value @param {string} path @returns {string[]} */
function lines(value, path) {
  if (value === null || value === undefined) return [];
  if (typeof value !== "object") return [`${path}: ${value}`];
  if (Array.isArray(value)) {
    if (path === "Env") return value.map((item) => `${path}: ${item}`);
    if (value.every((item) => typeof item !== "object"))
      return value.length ? [`${path}: ${JSON.stringify(value)}`] : [];
    return value.map((item) => `${path}: ${JSON.stringify(item)}`);
  }
  const prefix = ["", "TaskTemplate", "ContainerSpec"].includes(path) ? "" : `${path}.`;
  return Object.entries(value).flatMap(([key, item]) =>
    lines(item, key === "Labels" && path === "ContainerSpec" ? "ContainerLabels" : prefix + key),
  );
}

/** @param {string[]} before @param {string[]} after */
function difference(before, after) {
  const [old, present] = [new Set(before), new Set(after)];
  const field = (/** @type {string} */ line) => line.split(/: |=/, line.startsWith("Env") ? 2 : 1).join();
  const changes = [
    ...before.filter((line) => !present.has(line)).map((line) => ({ tag: "del", line })),
    ...after.filter((line) => !old.has(line)).map((line) => ({ tag: "ins", line })),
  ].sort((a, b) => field(a.line).localeCompare(field(b.line)));
  return (
    changes.length > 0 &&
    h(
      "div.diff",
      {},
      changes.map(({ tag, line }) => h(tag, {}, line)),
    )
  );
}

/**
 * @param {string} title
 * @param {Pick<Release, "Outcome" | "Current" | "CreatedAt" | "Author" | "Commit" | "Message" | "Reason" | "Rewind"> & {ID?: string}} item
 * @param {Child} action
 * @param {Child} changes
 */
const entry = (title, item, action, changes) =>
  h(
    "li.card",
    { key: item.ID ?? title, "aria-label": title },
    h(
      "div.entry-head",
      {},
      h(
        "div",
        {},
        h(
          "div.title",
          {},
          h("h3", {}, title),
          badge(item.Outcome),
          item.Rewind?.Committed && h("span.tag", {}, "data rewound"),
          item.Current && h("span.tag", {}, "current"),
        ),
        h(
          "p.facts",
          {},
          dotted(
            when(item.CreatedAt),
            `by ${item.Author || "the swarm"}`,
            item.Commit && h("code", {}, item.Commit.slice(0, 12)),
          ),
        ),
      ),
      !item.Current && RESTORABLE.includes(item.Outcome) && action,
    ),
    item.Message && h("p", {}, sentence(item.Message)),
    item.Reason && h("p.cause", {}, sentence(item.Reason)),
    changes,
  );

/** @param {Revision} revision */
const revisionLines = ({ Spec, Digest }) => lines({ ...Spec, Digest: Digest.slice(0, 19) || null }, "");

/** @param {Service} service @returns {import("../api.js").Resource<Revision[]>} */
const revisionsOf = ({ ID, Version }) => resource(`/swarmd/services/${ID}/revisions?spec=true`, { version: Version });

/** @param {Service} service */
export function serviceHistory(service) {
  return loaded(revisionsOf(service), "the history", (all) => {
    const entries = all.map((revision, index) => {
      const before = all[index - 1];
      const changes = before
        ? difference(revisionLines(before), revisionLines(revision))
        : h("p", {}, muted("Image "), h("code", {}, revision.Image));
      return entry(`Revision ${revision.Revision}`, revision, rollbackButton(service, revision.Revision), changes);
    });
    return h("ol.history", {}, entries.reverse());
  });
}

/** @param {Service} service @param {number} from @param {number} to */
function serviceDifference(service, from, to) {
  return loaded(revisionsOf(service), "the changes", (all) => {
    const [before, after] = [from, to].map((number) => all.find(({ Revision }) => Revision === number));
    if (!before || !after) return h("p", {}, muted("These revisions are no longer stored."));
    return difference(revisionLines(before), revisionLines(after));
  });
}

/**
 * @param {Release} release
 * @param {Release | undefined} before the last release with all services of the stack
 */
function releaseChanges(release, before) {
  const old = new Map(before?.Services.map((service) => [service.Name, service.Revision]));
  const chosen = parameter("release");
  const isOpen = chosen ? chosen === String(release.Release) : release.Current;
  const changed = release.Services.filter(({ Name, Revision }) => old.get(Name) !== Revision);
  const rows = changed.map(({ ID, Name, Revision }, index) => {
    const [service, from] = [swarm.services.get(ID), old.get(Name)];
    return h(
      "li",
      {},
      service ? h("a", { href: serviceHref(service, "history") }, Name) : Name,
      muted(from ? ` revision ${from} → ${Revision}` : ` revision ${Revision}`),
      isOpen && index < DIFFERENCES_MAX && service && from !== undefined && serviceDifference(service, from, Revision),
    );
  });
  const isWhole = RESTORABLE.includes(release.Outcome);
  const removed = [...old.keys()].filter((name) => isWhole && !release.Services.some(({ Name }) => Name === name));
  const onclick = () => setParameter("release", String(release.Release));
  return [
    h(
      "ul.changes",
      {},
      rows,
      removed.map((name) => h("li", {}, name, muted(" removed"))),
    ),
    !isOpen &&
      changed.some(({ Name }) => old.has(Name)) &&
      h("button.button.more", { type: "button", onclick }, "Show changes"),
  ];
}

/** Unlike `--undo`, this command also takes back an undo. @param {string} stack @param {Release} release */
function undoHint(stack, { Release, Rewind, Current, Outcome }) {
  if (!(Current && Rewind?.Committed) || Outcome === "pending") return null;
  return [
    h("p", {}, muted("A rollback does not bring the data back. To undo the rewind while its restore point lasts:")),
    command("stack", "rewind", "--before-release", String(Release), stack),
  ];
}

/** @param {Rehearsed} clone */
function rehearsalEntry({ Rehearsal, ...clone }) {
  const rows = (Rehearsal.Migrations ?? []).map(({ Service, Seconds, Check }) =>
    h("li", {}, Service, muted(` ${Check ? "check" : "migration"} took ${latency(Seconds)}`)),
  );
  const details = [
    h("ul.changes", {}, rows),
    Rehearsal.DeployedAs > 0 && h("p", {}, muted(`Followed by release ${Rehearsal.DeployedAs}`)),
    clone.Phase === "ready" &&
      h("p", {}, muted("Its copy is "), h("a", { href: href("stacks", clone.Name) }, clone.Name)),
  ];
  return entry("Rehearsal", { ...clone, ...Rehearsal, Current: false }, null, details);
}

/** @param {string} stack @param {Service[]} services */
export function stackHistory(stack, services) {
  const version = Math.max(...services.map((service) => service.Version));
  /** @type {import("../api.js").Resource<{Releases: Release[], Rehearsals?: Rehearsed[]}>} */
  const record = resource(`/swarmd/stacks/${encodeURIComponent(stack)}`, { version, seconds: 5 });
  return loaded(record, "the history", ({ Releases, Rehearsals = [] }) => {
    if (!Releases.length && !Rehearsals.length) {
      return empty(
        "This stack has no releases",
        h("p", {}, "Only swarmctl stack deploy records them. Each service has its own history."),
      );
    }
    const entries = Releases.map((release, index) => {
      const before = Releases.slice(0, index).findLast((one) => RESTORABLE.includes(one.Outcome));
      const action = release.Services.length > 0 && stackRollbackButton(stack, release.Release);
      const card = entry(`Release ${release.Release}`, release, action, [
        releaseChanges(release, before),
        undoHint(stack, release),
      ]);
      return { at: secondsOf(release.CreatedAt), card };
    });
    for (const clone of Rehearsals) {
      const at = secondsOf(clone.CreatedAt);
      entries.splice(entries.findLastIndex((one) => one.at < at) + 1, 0, { at, card: rehearsalEntry(clone) });
    }
    return h("ol.history", {}, entries.map(({ card }) => card).reverse());
  });
}
