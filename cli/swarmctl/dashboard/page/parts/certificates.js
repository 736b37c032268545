// The certificates that routers serve, and those that were added and are not in use.

import { resource } from "../api.js";
import { h } from "../dom.js";
import { secondsOf, sentence } from "../format.js";
import { now, swarm } from "../swarm.js";
import { badge, empty, failure, matching, muted, noMatch, table, when } from "./ui.js";

/** As the manager's warning about an added certificate. */
const EXPIRY_WARNING_SECONDS = 14 * 86400;
const NAMED_HOSTS_MAX = 5;
const SOURCES = new Map([
  ["acme", "ACME"],
  ["local", "Local CA"],
  ["user", "Added"],
]);

/** @typedef {Pick<Route, "Certificate" | "ACME">} Served */
/** @typedef {Served & {name: string, hosts: string[], isUnused?: boolean}} Entry */

/** A state and its label. @param {Served} served @returns {[string, string]} */
function condition({ Certificate, ACME }) {
  if (!Certificate) return ["pending", "Not issued yet"];
  const [start, end] = [secondsOf(Certificate.NotBefore), secondsOf(Certificate.NotAfter)];
  if (now() >= end) return ["failed", "Expired"];
  if (ACME?.Challenge === "") return ["blocked", "Needs a DNS provider"];
  if (ACME?.Error) return ["blocked", Certificate.Source === "acme" ? "Not renewed" : "Order failed"];
  if (ACME && Certificate.Source === "local") return ["pending", "Ordering"];
  // The others are renewed well before this.
  const isNear = end - now() < Math.min(EXPIRY_WARNING_SECONDS, (end - start) / 4);
  return isNear ? ["blocked", "Expires soon"] : ["current", "Valid"];
}

/** @param {Certificate} certificate */
const source = ({ Source }) => SOURCES.get(Source) ?? Source;

/** For the row of a route; the state appears only if it needs attention. @param {Served} served */
export function certificateSummary(served) {
  const [word, label] = condition(served);
  const { Certificate } = served;
  if (!Certificate || word !== "current") return badge(word, label);
  return [source(Certificate), h("p.reason", {}, "Expires ", when(Certificate.NotAfter))];
}

/** One for each host name, except that an added certificate is listed once. @param {Route[]} routes @param {AddedCertificate[]} added */
function entriesOf(routes, added) {
  /** @type {Map<string, Entry>} */
  const entries = new Map();
  for (const { Host, Certificate, ACME, Conflict } of routes) {
    if (Conflict && !Certificate) continue; // the name is another stack's
    const key = Certificate?.Name && !ACME?.Error ? `added ${Certificate.Name}` : Host;
    const entry = entries.get(key) ?? {
      name: key === Host ? Host : (Certificate?.Name ?? ""),
      hosts: [],
      Certificate,
      ACME,
    };
    if (key !== Host && entry.hosts.at(-1) !== Host) entry.hosts.push(Host); // routes are sorted by host
    entries.set(key, entry);
  }
  const unused = added.filter((one) => !one.UsedBy.length);
  return [
    ...entries.values(),
    ...unused.map((one) => ({ name: one.Name, hosts: one.Hosts, Certificate: one, ACME: null, isUnused: true })),
  ];
}

/** @param {Entry} entry */
function names({ name, hosts, ACME }) {
  const more = hosts.length - NAMED_HOSTS_MAX;
  return [
    h("span.name", {}, name),
    hosts.length > 0 &&
      h("p.reason", {}, `For ${hosts.slice(0, NAMED_HOSTS_MAX).join(", ")}`, more > 0 && ` and ${more} more`),
    ACME?.Error && h("p.reason.cause", {}, sentence(ACME.Error)),
    ACME?.Error && ACME.NextOrderAt && h("p.reason", {}, "Next attempt ", when(ACME.NextOrderAt)),
  ];
}

/** @param {Entry} entry */
const isTroubled = (entry) => !entry.isUnused && condition(entry)[0] !== "current";

/** Those that need attention come first. @param {Route[]} routes */
export function certificateTable(routes) {
  const isConfined = swarm.client.Role === "deploy";
  /** @type {import("../api.js").Resource<AddedCertificate[]>} */
  const added = isConfined ? {} : resource("/swarmd/routes/certificates", { seconds: 15 });
  const entries = entriesOf(routes, added.data ?? []).sort((a, b) => Number(isTroubled(b)) - Number(isTroubled(a)));
  const found = matching(entries, (one) => `${one.name} ${one.hosts} ${one.Certificate?.Issuer} ${condition(one)[1]}`);
  const list = table(found, (one) => `${one.name} ${one.hosts.length > 0}`, {
    Certificate: names,
    State: (one) => (one.isUnused ? badge("idle", "Not in use") : badge(...condition(one))),
    Source: ({ Certificate }) => Certificate && source(Certificate),
    Issuer: ({ Certificate }) => Certificate?.Issuer,
    Expires: ({ Certificate }) =>
      Certificate && [when(Certificate.NotAfter), h("p.reason", {}, Certificate.NotAfter.slice(0, 10))],
  });
  const none = empty("There are no certificates yet", h("p", {}, "Each host name gets one when it has a route."));
  return [
    added.error && failure("Cannot load the added certificates", added.error),
    found.length ? list : entries.length ? noMatch() : none,
    isConfined && muted("The role deploy may see only the certificates of its own routes."),
  ];
}
