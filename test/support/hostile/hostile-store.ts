/**
 * Makes a tap answer in every way that a cloud's documentation allows, and that the servers of the
 * tests rarely choose: short and empty pages, throttling, conflicts, errors inside a 200, and bodies
 * that break off. The objects are those of the server behind the tap.
 *
 * Invariants
 * 1. The seed, the request and the number of its predecessors of the same form decide what happens.
 *    Timing, the order of other requests and random parts of names do not.
 * 2. No request fails twice in a row, and at most three pages in a row are empty. A client that
 *    follows the documentation therefore always succeeds.
 */
import { hash } from "node:crypto";
import type { IncomingMessage, ServerResponse } from "node:http";
import { buffer } from "node:stream/consumers";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import {
  type Detour,
  relayRewritten,
  type S3Tap,
  type TappedAnswer,
  type TappedRequest,
} from "../servers/s3-tap.ts";

/** A failure of a request that has no effect. */
export interface Failure {
  readonly name: "throttling" | "conflict" | "error in a 200";
  /** It strikes one in so many of the requests for which it is possible. */
  readonly oneIn: number;
  answer(random: Random, body: IncomingMessage): TappedAnswer | Promise<TappedAnswer>;
}

/** How a kind of listing is paged. */
export interface Paging {
  /** The parameter with the size of a page, unless the server's short pages would be wrong. */
  readonly limit: string | undefined;
  /** Only for a listing that continues from an opaque token. */
  readonly tokens?: {
    /** The parameters that a token stands for, beginning with its own. */
    readonly parameters: readonly [token: string, ...others: string[]];
    /** Returns a page without entries, which is the last one unless it has a token. */
    emptyPage(token?: string): TappedAnswer;
    /** Adds a token to a last page, and returns any other page unchanged. */
    continued(page: string, token: string): string;
  };
}

/** What one service's documentation allows. */
export interface Dialect {
  failuresOf(request: TappedRequest): readonly Failure[];
  /** Returns the answer to a request that an earlier failure has made impossible. */
  lastingFailureOf?(request: TappedRequest): TappedAnswer | undefined;
  pagingOf(request: TappedRequest): Paging | undefined;
  /** Returns the headers for a changed query, if the signature covers that. */
  sign?(request: TappedRequest, url: URL): Promise<Record<string, string>>;
}

export type Trick = Failure["name"] | "short page" | "empty page" | "empty last page" | "cut body";

/** The content of a token of ours. Without `position`, the listing has ended. */
interface Resumption {
  readonly emptyPages: number;
  readonly position?: Readonly<Record<string, string | null>>;
}

const tokenPrefix = "hostile-";
const cutOneIn = 12;

export class HostileStore {
  /** How often each trick has been played. */
  readonly played = new Map<Trick, number>();
  readonly #dialect: Dialect;
  readonly #seed: number;
  /** The number of requests so far, by their form. */
  readonly #counts = new Map<string, number>();
  /** The requests whose latest attempt has failed. */
  readonly #failed = new Set<string>();

  constructor(dialect: Dialect, seed: number) {
    this.#dialect = dialect;
    this.#seed = seed;
  }

  attachTo(tap: S3Tap): void {
    tap.misbehave = (request, from) => this.#decide(request, from);
  }

  async #decide(request: TappedRequest, from: IncomingMessage): Promise<TappedAnswer | Detour> {
    const lasting = this.#dialect.lastingFailureOf?.(request);
    if (lasting !== undefined) return lasting;
    // An upload that starts over after a conflict counts as the next attempt.
    const id = `${request.method} ${request.path}${request.query.replace(/uploadId=[^&]*/, "")}`;
    const random = this.#randomFor(id);
    const mayFail = !this.#failed.delete(id);
    for (const failure of mayFail ? this.#dialect.failuresOf(request) : []) {
      if (random.below(failure.oneIn) > 0) continue;
      this.#failed.add(id);
      this.#count(failure.name);
      return failure.answer(random, from);
    }
    const paging = this.#dialect.pagingOf(request);
    const plan = paging ? await this.#page(request, from.url!, paging, random) : {};
    const isCut = mayFail && request.method === "GET" && random.below(cutOneIn) === 0;
    if (!isCut || "status" in plan) return plan;
    this.#failed.add(id);
    return { ...plan, relay: (answer, to) => this.#cut(answer, to, random) };
  }

  #randomFor(id: string): Random {
    const form = id
      .replace(/(?<=[?&])(upload_id|[\w-]*(token|marker)|sig|se)=[^&]*/gi, "")
      .replace(/[\da-f-]{12,}/g, "");
    const count = this.#counts.get(form) ?? 0;
    this.#counts.set(form, count + 1);
    return seededRandom(hash("sha256", `${this.#seed} ${form} ${count}`, "buffer").readUInt32BE());
  }

  async #page(
    request: TappedRequest,
    sentUrl: string,
    { limit, tokens }: Paging,
    random: Random,
  ): Promise<TappedAnswer | Detour> {
    const url = new URL(sentUrl, "http://store");
    const query = url.searchParams;
    if (tokens !== undefined) {
      const sent = query.get(tokens.parameters[0]);
      const { emptyPages, position } = sent?.startsWith(tokenPrefix)
        ? resumptionOf(sent)
        : {
            emptyPages: random.below(4) === 0 ? 1 + random.below(3) : 0,
            position: Object.fromEntries(tokens.parameters.map((name) => [name, query.get(name)])),
          };
      if (position === undefined) {
        this.#count("empty last page");
        return tokens.emptyPage();
      }
      if (emptyPages > 0) {
        this.#count("empty page");
        return tokens.emptyPage(tokenOf({ emptyPages: emptyPages - 1, position }));
      }
      for (const [name, value] of Object.entries(position)) {
        if (value === null) query.delete(name);
        else query.set(name, value);
      }
    }
    const size = 1 + random.below(3);
    if (limit !== undefined && random.below(2) === 0 && size < Number(query.get(limit) ?? 1000)) {
      this.#count("short page");
      query.set(limit, String(size));
    }
    // Some servers take a plus sign literally.
    url.search = query.toString().replaceAll("+", "%20");
    const continued = (page: Buffer) =>
      Buffer.from(tokens!.continued(page.toString(), tokenOf({ emptyPages: 0 })));
    const hidesEnd = tokens !== undefined && random.below(3) === 0;
    const headers = await this.#dialect.sign?.(request, url);
    return {
      url: url.pathname + url.search,
      ...(headers && { headers }),
      ...(hidesEnd && {
        relay: (answer, to) =>
          relayRewritten(answer, to, (page) =>
            answer.statusCode === 200 ? continued(page) : page,
          ),
      }),
    };
  }

  /** Announces a whole body, and closes the connection after a part of it. */
  async #cut(answer: IncomingMessage, to: ServerResponse, random: Random): Promise<void> {
    const body = await buffer(answer);
    to.writeHead(answer.statusCode!, answer.headers);
    if (body.length === 0) return void to.end();
    this.#count("cut body");
    to.flushHeaders();
    to.write(body.subarray(0, random.below(body.length)), () => to.socket?.end());
  }

  #count(trick: Trick): void {
    this.played.set(trick, (this.played.get(trick) ?? 0) + 1);
  }
}

function tokenOf(resumption: Resumption): string {
  return tokenPrefix + Buffer.from(JSON.stringify(resumption)).toString("base64url");
}

function resumptionOf(token: string): Resumption {
  const json = Buffer.from(token.slice(tokenPrefix.length), "base64url").toString();
  return JSON.parse(json) as Resumption;
}
