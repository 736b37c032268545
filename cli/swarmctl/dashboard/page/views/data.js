// The volumes of services, and the state of their backups.

import { h } from "../dom.js";
import { secondsOf } from "../format.js";
import { folded, isAboutData, problemCard } from "../parts/problems.js";
import { empty, heading, loaded, matching, noMatch, notice, search, when } from "../parts/ui.js";
import { backupStatus, volumeList, volumeTable, withStandbys } from "../parts/volumes.js";
import { swarm } from "../swarm.js";

/** @returns {View} */
export function data() {
  const backups = backupStatus().data;
  const facts = backups?.Enabled
    ? [
        ["Last complete backup: ", when(backups.LastGoodAt)],
        secondsOf(backups.NextRunAt) > 0 && ["next ", when(backups.NextRunAt)],
      ]
    : [];
  const list = loaded(volumeList(), "the volumes", (listed) => {
    const volumes = withStandbys(listed);
    if (!volumes.length)
      return empty(
        "No service has a volume yet",
        h("p", {}, "Named volumes appear here once a task has mounted them."),
      );
    const found = matching(volumes, (volume) => `${volume.Name} ${volume.Node} ${volume.Services}`);
    return [
      backups?.Enabled === false &&
        notice(
          "warn",
          "Backups are off",
          listed.Standbys ? "A standby does not replace a backup. See " : "Each volume exists only on its node. See ",
          h("code", {}, "swarmctl backup --help"),
          ".",
        ),
      found.length ? volumeTable(found) : noMatch(),
    ];
  });
  const problems = folded(swarm.status?.Problems.filter(isAboutData) ?? []);
  return {
    title: "Data",
    content: [heading({ title: "Data", facts, actions: search("Filter volumes") }), problemCard(problems), list],
  };
}
