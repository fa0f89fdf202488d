/**
 * Turns the variables of Hugging Face's own clients into mount options. Only the CLI does that. If the SDK or
 * a worker did, a gateway's user or a Dataset's author would get the token of that server.
 */
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import type { CliContext } from "../../context.ts";

/** Returns the options that the environment adds to the `typed` ones, and what to tell the user. */
export function hubOptions(
  uri: string | undefined,
  typed: Readonly<Record<string, string>>,
  environment: CliContext["environment"],
): { options: Record<string, string>; notes: string[] } {
  const options: Record<string, string> = {};
  if (uri === undefined || !capabilitiesOf({ uri }).hasCommits) return { options, notes: [] };
  const valueOf = (name: string) => environment[name]?.trim() ?? "";
  const [endpoint, token] = [valueOf("HF_ENDPOINT"), valueOf("HF_TOKEN")];
  if (endpoint !== "") options["endpoint"] = endpoint;
  // The token belongs to the environment's server, and not to one that only this command names.
  const isItsServer = (typed["endpoint"] ?? endpoint) === endpoint;
  const isDisabled = /^(1|on|yes|true)$/i.test(valueOf("HF_HUB_DISABLE_IMPLICIT_TOKEN"));
  if (token === "" || "token" in typed || !isItsServer || isDisabled) return { options, notes: [] };
  return { options: { ...options, token }, notes: ["The mount keeps the token from HF_TOKEN"] };
}
