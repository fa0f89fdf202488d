/** What a run does without. */
import { type Need, switchedOff } from "../scripts/tests/needs.ts";

/** Whether it was switched off by name; hosts are there only in namespaces that were made for them (scripts/jepsen.sh). */
export function lacks(need: Need): boolean {
  if (need === "netns") return process.env["WEIR_JEPSEN_HOSTS"] !== "1";
  return switchedOff(process.env["WEIR_TEST_WITHOUT"]).includes(need);
}
