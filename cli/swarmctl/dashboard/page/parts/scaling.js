// What the autoscaler and sleep have decided for a service.

import { count, sentence } from "../format.js";
import { section, table, when } from "./ui.js";

/** @param {Service} service */
export const replicasText = ({ Desired, Scaling }) =>
  count(Desired, "replica") + (Scaling?.Max ? `, autoscaled from ${Scaling.Min} to ${Scaling.Max}` : "");

/** The newest first. @param {Service} service */
export function scalingDecisions({ Scaling }) {
  if (!Scaling?.Decisions.length) return null;
  const rows = table([...Scaling.Decisions].reverse(), (one) => String(one.At), {
    Replicas: (one) => `${one.From} → ${one.To}`,
    Reason: (one) => sentence(one.Reason),
    When: (one) => when(one.At),
  });
  return section("Scaling", rows);
}
