/**
 * Keeps incompatible builds from executing each other's calls, without a round trip of its own.
 *
 * - A server refuses a caller. The caller's first frame is a ping with its build, which a server of
 *   format 17 answers like any other ping.
 * - A client recognizes a server that is too old to do so. Until the server has answered, requests
 *   are named `method@N`, where `N` is at least the client's oldest format.
 *
 * The builds of formats 15 to 17 send no such ping, and state their build only in `openSession` and
 * `registerWorker`. Their other calls look alike, so all of those count as format 17. A client of
 * format 15 or 16 still gets no result from a master, because it cannot read the bookmark frame that
 * comes first.
 */
import {
  type Build,
  build,
  isWellFormed,
  type Participant,
} from "../../lib/codec/format-version.ts";
import { unpack } from "../../lib/codec/packr.ts";
import { earlyBuild, mismatchBetween, VersionMismatch } from "../../lib/codec/version-mismatch.ts";
import { struct } from "../../lib/codec/schema.ts";
import { WeirError } from "../../lib/errors.ts";
import { thisBuild } from "../../lib/package.ts";
import type { Method } from "./method.ts";
import { type Body, maxUntrustedValues } from "./wire.ts";

/** The methods whose first field is the caller's build. */
const joiningMethods: ReadonlyMap<string, Participant> = new Map([
  ["openSession", "client"],
  ["registerWorker", "worker"],
]);

/** What a server knows about the build at the other end of one connection. */
export class CallerCheck {
  readonly #clusterVersion: () => number | undefined;
  /** The caller's build, unless it suits every cluster version that this server can have. */
  #doubtful = doubtful(earlyBuild(17));

  constructor(clusterVersion: () => number | undefined) {
    this.#clusterVersion = clusterVersion;
  }

  /** Takes the build from the caller's ping. */
  introduce(stated: Build): void {
    this.#doubtful = doubtful(stated);
  }

  /** Returns why a call must be refused, if so. The cluster version can rise between two calls. */
  refusalOf(method: string, body: Body): WeirError | undefined {
    const refusal =
      this.#doubtful && reasonAgainst(this.#doubtful, "client", this.#clusterVersion());
    if (refusal !== undefined) return new VersionMismatch(refusal);

    const kind = joiningMethods.get(method);
    if (kind === undefined) return undefined;
    const stated = buildStatedIn(body);
    const reason = stated && reasonAgainst(stated, kind, this.#clusterVersion());
    if (reason === undefined) return undefined;
    // Workers of every release exit on `ConfigInvalid`, and the early ones retry after other errors.
    return kind === "worker" ? new WeirError("ConfigInvalid", reason) : new VersionMismatch(reason);
  }
}

/** Reads only the first field, because the others differ between formats. */
function buildStatedIn(body: Body): Build | undefined {
  try {
    const [first] = unpack(body, maxUntrustedValues) as unknown[];
    const stated = first === "weir-15" ? earlyBuild(15) : build.fromWire(first, "build");
    return isWellFormed(stated) ? stated : undefined;
  } catch {
    // The handler reports this, when it decodes the whole request.
    return undefined;
  }
}

function doubtful(caller: Build): Build | undefined {
  const ends = [thisBuild.oldestFormat, thisBuild.newestFormat];
  return ends.some((version) => reasonAgainst(caller, "client", version)) ? caller : undefined;
}

function reasonAgainst(
  caller: Build,
  kind: Participant,
  clusterVersion: number | undefined,
): string | undefined {
  const joiner = { name: kind === "client" ? "this process" : `this ${kind}`, kind, build: caller };
  const reason = mismatchBetween(joiner, { name: "the server", build: thisBuild }, clusterVersion);
  return reason && `Cannot use the cluster: ${reason}`;
}

/** No server has this method. Its refusal shows whether the server is of format 15 or 16. */
export function versionProbe(): Method<object, object> {
  return { name: "versionProbe", request: struct({}), response: struct({}) };
}

/**
 * Returns the mismatch that a server's error for `method@N` shows, if it is one of format 15 or 16.
 * Only the text tells these apart from a later server that lacks the method. It never changes, since
 * those builds are released.
 */
export function mismatchShownBy(error: WeirError, address: string): VersionMismatch | undefined {
  if (error.code !== "NotSupported") return undefined;
  if (/@\d+": there is no such method$/.test(error.message)) {
    return mismatchWith(earlyBuild(15), address);
  }
  if (error.message.includes("runs release 0.1.0, which has no format version 17.")) {
    return mismatchWith(earlyBuild(16), address);
  }
  return undefined;
}

/**
 * Returns the error for a server that demands a credential for a public method. Formats 15 and 16 do
 * that, because they do not know it as `method@N`.
 */
export function mismatchOfPublicCall(address: string): VersionMismatch {
  return mismatchWith({ ...earlyBuild(15), newestFormat: 16 }, address);
}

function mismatchWith(server: Build, address: string): VersionMismatch {
  const reason = mismatchBetween(
    { name: "this process", kind: "client", build: thisBuild },
    { name: `the server at ${address}`, build: server },
    undefined,
  );
  return new VersionMismatch(`Cannot use the cluster: ${reason!}`);
}
