/**
 * Turns the variables of Hugging Face's own clients into mount options. Only the CLI does that. If the SDK or
 * a worker did, a gateway's user or a Dataset's author would get the token of that server.
 *
 * Also points out mistakes in the address and the patterns of a repository.
 */
import { unescape } from "node:querystring";
import { fromApiPath } from "../../../api/paths.ts";
import type { Mount } from "../../../api/schemas/mounts.ts";
import type { WeirClient } from "../../../client/client.ts";
import { quoted } from "../../../lib/truncate-text.ts";
import { capabilitiesOf } from "../../../lib/ufs-capabilities.ts";
import { globsOf } from "../../../ufs/hub/selection.ts";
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

/** Returns the `hf://` form of a web address on the Hub or at HF_ENDPOINT, or undefined for any other. */
export function hubUriOf(url: string, environment: CliContext["environment"]): string | undefined {
  const endpoint = environment["HF_ENDPOINT"]?.trim().replace(/\/*$/, "/") ?? "/";
  const [site = endpoint] = /^https?:\/\/(?:www\.)?(?:huggingface|hf)\.co\//i.exec(url) ?? [];
  if (site === "/" || !url.startsWith(site)) return undefined;
  const names = url.slice(site.length).split(/[?#]/, 1)[0]!.split("/").filter(Boolean);
  const length = names[0] === "datasets" ? 3 : 2;
  if (names.length < length) return "hf://[datasets/]OWNER/NAME";
  const [page = "", revision, ...path] = names.splice(length);
  const at = revision !== undefined && /^(tree|blob|resolve)$/.test(page) ? `@${revision}` : "";
  const directory = page === "tree" ? path.map((each) => unescape(each)) : [];
  return [`hf://${names.join("/")}${at}`, ...directory].join("/");
}

/**
 * Names the globs of `include` that have selected no file. That is no error, because one set of patterns
 * serves many models, which do not all have each kind of file.
 */
export async function unusedGlobLines(client: WeirClient, mount: Mount): Promise<string[]> {
  if (!capabilitiesOf(mount).hasCommits) return [];
  const unused = globsOf(mount.options["include"]);
  if (unused.size < 2) return [];
  const files = await client.dataSets.fileList(fromApiPath(mount.path));
  for await (const { path } of files) {
    const key = path.slice(files.directory.length + 1);
    for (const [glob, matches] of unused) if (matches(key)) unused.delete(glob);
    if (unused.size === 0) break;
  }
  return [...unused.keys()].map(
    (glob) => `Warning: the pattern ${quoted(glob)} of the option include selects no file`,
  );
}
