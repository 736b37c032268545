// The network paths from one node to the others.

import { resource } from "../api.js";
import { h } from "../dom.js";
import { nodeName, swarm } from "../swarm.js";
import { badge, empty, loaded, muted, nodeLink, section, table } from "./ui.js";

/** An older node probes through the ingress network, which may be either. */
const ENCRYPTED = new Map([
  ["wireguard", "Yes"],
  ["vxlan", "No"],
]);

/** @param {NetworkPath} path */
function roundTrip({ Answered, RoundTripMicroseconds }) {
  if (!Answered) return badge("down", "No answer");
  return RoundTripMicroseconds ? `${(RoundTripMicroseconds / 1000).toFixed(1)} ms` : muted("unknown");
}

/** @param {NetworkPath[]} paths */
function pathTable(paths) {
  const sorted = [...paths].sort((a, b) =>
    nodeName(a.PeerID).localeCompare(nodeName(b.PeerID), "en", { numeric: true }),
  );
  return table(sorted, (path) => `${path.PeerID} ${path.Transport}`, {
    Peer: (path) => nodeLink(path.PeerID),
    Path: ({ RelayID, Endpoint }) =>
      RelayID
        ? h("span", {}, "Relayed through ", nodeLink(RelayID))
        : ["Direct", Endpoint && h("p.reason", {}, Endpoint)],
    "Round trip": roundTrip,
    MTU: (path) => path.MTU || muted("unknown"),
    Encrypted: (path) => ENCRYPTED.get(path.Transport) ?? muted("unknown"),
  });
}

/** The role deploy may not read the paths. @param {SwarmNode} node */
export function pathSection(node) {
  if (swarm.nodes.size < 2 || node.State === "down" || swarm.client.Role === "deploy") return null;
  /** @type {import("../api.js").Resource<NetworkCheck>} */
  const check = resource(`/swarmd/networks/verify?node=${node.ID}`, { seconds: 10 });
  return section(
    "Network paths",
    loaded(check, "the network paths", ({ Nodes }) => {
      const report = Nodes.find(({ ID }) => ID === node.ID);
      return report?.Paths
        ? pathTable(report.Paths)
        : empty("This node reports no paths", report?.Problems[0]?.Problem);
    }),
  );
}
