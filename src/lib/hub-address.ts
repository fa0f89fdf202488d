/**
 * Parses the address of a repository on the Hugging Face Hub, as its own clients write it. Pure.
 *
 * Source: https://huggingface.co/docs/huggingface_hub/guides/hf_file_system#integrations
 */

export interface HubAddress {
  readonly scheme: "hf";
  readonly type: "model" | "dataset";
  /** `OWNER/NAME`. */
  readonly repository: string;
  /** A branch, a tag or a commit. */
  readonly revision: string;
  /** A directory of the repository, without leading or trailing slashes; "" is its root. */
  readonly prefix: string;
}

const expected = "expected hf://[datasets/]OWNER/NAME[@REVISION][/DIRECTORY]";
const name = String.raw`\w[\w.-]{0,95}`;
/** Only the Hub's own kinds of reference may have slashes that are not percent-encoded. */
const reference = String.raw`refs/(?:pr|convert)/[\w-]+|[^/]+`;
const form = new RegExp(`^(${name}/${name})(?:@(${reference}))?(?:/(.*))?$`, "s");

/** Parses what follows `hf://`. Returns the reason if it is invalid. */
export function parseHubAddress(text: string): HubAddress | string {
  if (/^(?:huggingface|hf)\.co\//.test(text)) return `it must not name the host, ${expected}`;
  const [section = ""] = /^(?:models|datasets|spaces|buckets|kernels)\//.exec(text) ?? [];
  if (!["", "models/", "datasets/"].includes(section))
    return `only models and datasets can be mounted, ${expected}`;
  const [, repository, encoded = "main", path = ""] =
    form.exec(text.slice(section.length).replace(/\/+$/, "")) ?? [];
  if (repository === undefined) return `it names no repository with its owner, ${expected}`;
  const revision = decoded(encoded);
  if (revision === undefined || /^\.\.?$/.test(revision))
    return 'its revision is invalid; write "/" as %2F and "%" as %25';
  if (path !== "" && path.split("/").some((each) => ["", ".", ".."].includes(each)))
    return 'its directory has a component that is empty, "." or ".."';
  const type = section === "datasets/" ? "dataset" : "model";
  return { scheme: "hf", type, repository, revision, prefix: path };
}

function decoded(text: string): string | undefined {
  try {
    return decodeURIComponent(text);
  } catch {
    return undefined;
  }
}
