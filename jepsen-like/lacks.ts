/** Detects facilities that are unavailable to a run. */
import { type Need, switchedOff } from "../scripts/tests/needs.ts";

/**
 * Returns whether a facility is disabled. Hosts also require the namespaces that scripts/jepsen.sh
 * creates.
 */
export function lacks(need: Need): boolean {
  if (need === "netns") return process.env["WEIR_JEPSEN_HOSTS"] !== "1";
  return switchedOff(process.env["WEIR_TEST_WITHOUT"]).includes(need);
}
