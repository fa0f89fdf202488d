/**
 * Lists the files of a commit with @huggingface/hub, which is loaded on first use. Its requests go through
 * `Repository`, which has the proxy, the CA, the token, the retries and the rate limits.
 */
import * as z from "zod";
import { timeoutSignal } from "../../lib/clock.ts";
import { digestPattern, nothingSelected } from "../../lib/commit-files.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { pinFingerprint } from "../../lib/pinned-fingerprints.ts";
import { quoted } from "../../lib/truncate-text.ts";
import type { CommitOptions, CommitPage } from "../entries.ts";
import { discard, readBody } from "../http/client.ts";
import { listedKeyOf } from "../object-store/key-listing.ts";
import { below } from "../object-store/keys.ts";
import type { Repository } from "./repository.ts";

interface Call {
  readonly operation: string;
  readonly signal: AbortSignal | undefined;
}

const maxResponseBytes = 32 * 1024 ** 2;
/** The search for a mount's first file must end before the worker gives up on the check, after 7 s. */
const search = { maxPages: 10, timeoutMs: 5000 };

const digest = z.string().regex(digestPattern);
const size = z.int().nonnegative();
const infoSchema = z.object({ sha: digest, gated: z.unknown().optional(), updatedAt: z.unknown() });
/** A file in Xet has an `lfs` too. Its own `oid` is that of the pointer file. */
const fileSchema = z.object({
  path: z.string().min(1),
  size,
  oid: digest,
  lfs: z.object({ oid: digest, size }).nullish(),
});

export class CommitListing {
  readonly #repository: Repository;
  readonly #isSelected: (path: string) => boolean;

  constructor(repository: Repository, isSelected: (path: string) => boolean) {
    this.#repository = repository;
    this.#isSelected = isSelected;
  }

  /** Returns the commit that a revision names. @throws WeirError unless its files may be read */
  async resolve(revision: string, call: Call): Promise<{ commit: string; timeMs: number }> {
    const { modelInfo, datasetInfo } = await import("@huggingface/hub");
    const { address, hubUrl } = this.#repository;
    const fetch = asFetch((url) => this.#get(url, call));
    const request = { name: address.repository, revision, hubUrl, fetch };
    const { sha, gated, updatedAt } = await understood(call, async () =>
      infoSchema.parse(
        await (address.type === "model"
          ? modelInfo({ ...request, additionalFields: ["sha"] })
          : datasetInfo({ ...request, additionalFields: ["sha"] })),
      ),
    );
    if (gated) await this.#requireAccess(sha, call);
    return { commit: sha, timeMs: Number(updatedAt) || 0 };
  }

  /**
   * Like `resolve`, for a new or changed mount. If a large or slow listing leaves open whether it has any
   * file, it is accepted, and the build of its index decides.
   * @throws WeirError `InvalidArgument` if its directory or its patterns select nothing
   */
  async requireFiles(call: Call): Promise<void> {
    const { revision, prefix } = this.#repository.address;
    const timeout = timeoutSignal(search.timeoutMs);
    const { commit, timeMs } = await this.resolve(revision, call);
    const signal = AbortSignal.any(call.signal ? [call.signal, timeout] : [timeout]);
    const refusal = (reason: string) =>
      new WeirError("InvalidArgument", `${call.operation}: ${reason}`);
    let after: string | undefined = `${commit} ${timeMs}`;
    for (let pages = 0; after !== undefined; pages++) {
      if (pages === search.maxPages) return;
      const page: CommitPage | undefined = await this.page({ after, signal }, call.operation).catch(
        (thrown: unknown) => {
          if (timeout.aborted) return undefined;
          throw prefix !== "" && hasCode(thrown, "NotFound")
            ? refusal(noDirectory(prefix))
            : thrown;
        },
      );
      if (page === undefined || page.keys.length > 0) return;
      ({ after } = page);
    }
    throw refusal(nothingSelected);
  }

  /** Anybody may list a gated repository, but gets asterisks for its digests, and none of its files. */
  async #requireAccess(commit: string, { operation, signal }: Call): Promise<void> {
    const url = this.#repository.urlOf(commit, ".gitattributes");
    const leaves = (target: URL) => !this.#repository.isHub(target);
    const response = await this.#repository.send(
      { method: "HEAD", url, signal },
      operation,
      leaves,
    );
    if (response.status !== 404) this.#repository.requireSuccess(response, operation);
    discard(response);
  }

  /** The cursor has the commit, its time and the query of the next page. */
  async page(options: CommitOptions, operation: string): Promise<CommitPage> {
    const { address } = this.#repository;
    const call = { operation, signal: options.signal };
    const [listed, time, query] = options.after?.split(" ") ?? [];
    const { commit, timeMs } =
      listed === undefined
        ? await this.resolve(options.commit ?? address.revision, call)
        : { commit: listed, timeMs: Number(time) };
    const { files, next } = await understood(call, () => this.#files(commit, query, call));
    const [prefix, modified] = [below(address.prefix), new Date(timeMs)];
    const keys = files
      .filter(({ path }) => path.startsWith(prefix) && !path.endsWith("/"))
      .map(({ path: key, lfs, ...blob }) => {
        const { oid, size } = lfs ?? blob;
        const listed = listedKeyOf({ key, size, etag: oid, modified }, prefix.length);
        return { ...listed, fingerprint: pinFingerprint(oid, commit) };
      })
      .filter(({ key }) => this.#isSelected(key));
    return { commit, keys, after: next && `${commit} ${timeMs} ${next}` };
  }

  /**
   * The library would go through all pages, and start again after a failure. So this answers its second
   * request with an empty page, and keeps the query. The rest of that link is ignored, because a mirror
   * often passes on the Hub's own, which the workers may be unable to reach.
   */
  async #files(commit: string, query: string | undefined, call: Call) {
    const { listFiles } = await import("@huggingface/hub");
    const { address, hubUrl } = this.#repository;
    let [isFirst, next] = [true, undefined as string | undefined];
    const fetch = asFetch(async (url) => {
      if (!isFirst) {
        next = url.search;
        return Response.json([]);
      }
      isFirst = false;
      return await this.#get(new URL(query ?? "", url), call);
    });
    const repo = { type: address.type, name: address.repository };
    const entries = await Array.fromAsync(
      listFiles({ repo, revision: commit, path: address.prefix, recursive: true, hubUrl, fetch }),
    );
    const files = entries.flatMap((each) => (each.type === "file" ? fileSchema.parse(each) : []));
    if (query !== undefined && next === query) throw new Error("a page links to itself");
    return { files, next };
  }

  async #get(url: URL, { operation, signal }: Call): Promise<Response> {
    const headers = { accept: "application/json" };
    const request = {
      method: "GET",
      url,
      headers,
      signal,
      bufferedBytes: maxResponseBytes,
    } as const;
    const response = await this.#repository.send(request, operation);
    this.#repository.requireSuccess(response, operation);
    const body = await readBody(response, maxResponseBytes, operation, signal);
    return new Response(body.toString(), {
      headers: { link: String(response.headers["link"] ?? "") },
    });
  }
}

function noDirectory(prefix: string): string {
  const hint = /^(?:tree|blob|resolve)\//.test(prefix)
    ? "that is the path of a web page; write hf://OWNER/NAME@REVISION/DIRECTORY"
    : "to mount a single file, name it in the option include";
  return `the repository has no directory ${quoted(prefix)}. Hint: ${hint}`;
}

function asFetch(get: (url: URL) => Promise<Response>): typeof fetch {
  return (url) => get(new URL(url instanceof Request ? url.url : url));
}

/** Converts the failure of the library or a schema on a response, such as a proxy's login page. */
function understood<T>({ operation }: Call, parse: () => Promise<T>): Promise<T> {
  return parse().catch((cause: unknown) => {
    if (cause instanceof WeirError) throw cause;
    const reason =
      "the response is not that of the Hub's API. Hint: check HF_ENDPOINT or the option endpoint";
    throw new WeirError("NotSupported", `${operation}: ${reason}`, { cause });
  });
}
