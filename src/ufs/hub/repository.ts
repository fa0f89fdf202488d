/**
 * Sends the requests for one repository. It obeys the Hub's rate limits, and explains its refusals.
 *
 * Invariants
 * 1. Only the endpoint's origin gets the token (http/client.ts), and no redirect leaves TLS.
 * 2. Once the Hub has said that a quota is used up, no request counts against it until it is renewed.
 * 3. No message has a URL's query, which may be a signature.
 *
 * Source: https://huggingface.co/docs/hub/rate-limits, and `hf_raise_for_status` of huggingface_hub.
 */
import { WeirError } from "../../lib/errors.ts";
import type { HubAddress } from "../../lib/hub-address.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { announcedLimit, statusError } from "../errors.ts";
import {
  discard,
  type HttpClient,
  type HttpRequest,
  type HttpResponse,
  redirectOf,
} from "../http/client.ts";

interface RepositoryOptions {
  readonly address: HubAddress;
  readonly endpoint: URL;
  readonly client: HttpClient;
  readonly hasToken: boolean;
  /** A person waits to hear whether the mount works, so a rate limit is reported at once. */
  readonly isTrial: boolean;
}

/** The Hub counts downloads apart from other requests. */
type Quota = "api" | "resolvers";
/** The Hub's window is half as long. A wrong header must not stop a mount for days. */
const maxWaitSec = 600;

export class Repository {
  readonly address: HubAddress;
  /** The endpoint, without a trailing slash. */
  readonly hubUrl: string;
  readonly #options: RepositoryOptions;
  /** By `performance.now()`. */
  readonly #renewedAtMs: Record<Quota, number> = { api: 0, resolvers: 0 };

  constructor(options: RepositoryOptions) {
    this.#options = options;
    this.address = options.address;
    this.hubUrl = options.endpoint.href.replace(/\/+$/, "");
  }

  get #home(): string {
    const { type, repository } = this.address;
    return `${this.hubUrl}/${type === "model" ? "" : "datasets/"}${repository}`;
  }

  /** Returns the URL of a file, by its path from the root of the repository. */
  urlOf(commit: string, path: string): URL {
    const below = path.split("/").map(encodeURIComponent).join("/");
    return new URL(`${this.#home}/resolve/${commit}/${below}`);
  }

  isHub(url: URL): boolean {
    return url.origin === this.#options.endpoint.origin;
  }

  /**
   * Like `HttpClient.follow`. Also returns the URL that has responded.
   * @throws WeirError `Busy` under a rate limit
   */
  async send(
    request: HttpRequest,
    operation: string,
    stopAt: (target: URL, redirect: HttpResponse) => boolean = () => false,
  ): Promise<HttpResponse & { readonly url: URL }> {
    const { client, endpoint } = this.#options;
    let { url } = request;
    const beforeAttempt = (next: URL) => {
      url = next;
      if (url.protocol !== "https:" && url.protocol !== endpoint.protocol)
        throw new WeirError(
          "UfsRejected",
          `${operation}: a redirect leads to ${url.host} without TLS`,
        );
      if (this.isHub(url)) this.#requireQuota(quotaOf(url), operation);
    };
    const onResponse = (from: URL, response: HttpResponse) => {
      const waitSec = this.isHub(from) ? Math.min(waitSecOf(response), maxWaitSec) : 0;
      if (waitSec > 0) this.#renewedAtMs[quotaOf(from)] = performance.now() + 1000 * waitSec;
    };
    const response = await client.follow(
      { ...request, beforeAttempt, onResponse },
      operation,
      stopAt,
    );
    return { ...response, url };
  }

  /** Discards a response that is no success or redirect. @throws WeirError that explains it */
  requireSuccess(response: HttpResponse & { readonly url: URL }, operation: string): void {
    const { status, url } = response;
    if (status < 300 || redirectOf(response, url) !== undefined) return;
    discard(response);
    if (!this.isHub(url))
      throw statusError(status, operation, `from ${url.host}, after a redirect`);
    if (status === 429) this.#requireQuota(quotaOf(url), operation);
    const [{ code }, reason] = [statusError(status, operation), this.#reasonOf(response)];
    if (reason !== undefined) throw new WeirError(code, `${operation}: ${reason}`);
    const message = response.headers["x-error-message"];
    throw statusError(status, operation, message && quoted(String(message)));
  }

  #reasonOf({ status, headers }: HttpResponse): string | undefined {
    const { hasToken } = this.#options;
    const { type, repository, revision } = this.address;
    const code = headers["x-error-code"];
    const setToken = "set HF_TOKEN when you mount it, or the option token";
    if (code === "GatedRepo") {
      const hint = hasToken
        ? `request access at ${this.#home} with the token's account, and let the token read gated repositories`
        : `request access at ${this.#home}, and ${setToken}`;
      return `the repository is gated. Hint: ${hint}`;
    }
    if (code === "RevisionNotFound")
      return `the repository has no revision ${quoted(revision)}, or no longer has its commit. Hint: write a "/" in a branch as %2F`;
    if (code === "EntryNotFound") return "the commit has no such file or directory";
    if (status === 401 && hasToken && code !== "RepoNotFound")
      return "the Hub does not accept the token. Hint: it may be mistyped, expired or revoked";
    // Without a token, the Hub answers 401 for a missing repository too, so that private names stay secret.
    if (code !== "RepoNotFound" && status !== 401) return undefined;
    const hint = hasToken ? "the token may not read it" : `it is private. Hint: ${setToken}`;
    return `there is no ${type} "${repository}", or ${hint}`;
  }

  #requireQuota(quota: Quota, operation: string): void {
    const leftSec = Math.ceil((this.#renewedAtMs[quota] - performance.now()) / 1000);
    if (leftSec <= 0) return;
    const { hasToken, isTrial } = this.#options;
    const hint = hasToken ? "" : ". Hint: a token raises the limit";
    const message = `${operation}: the Hub's rate limit allows no request for ${leftSec} s${hint}`;
    throw isTrial ? new WeirError("Unavailable", message) : announcedLimit(message);
  }
}

function quotaOf({ pathname }: URL): Quota {
  return /\/resolve(-cache)?\//.test(pathname) ? "resolvers" : "api";
}

/** Returns how long no request may follow a response, from a header such as `"api";r=0;t=55`. */
function waitSecOf({ status, headers }: HttpResponse): number {
  const parameter = (name: string) =>
    Number(new RegExp(`;\\s*${name}=(\\d+)`).exec(String(headers["ratelimit"]))?.[1]);
  if (status !== 429) return parameter("r") === 0 ? parameter("t") || 0 : 0;
  return Number(headers["retry-after"]) || parameter("t") || 0;
}
