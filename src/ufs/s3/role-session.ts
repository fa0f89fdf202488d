/**
 * Holds the temporary credentials of an IAM role, and renews them when they are used near their end.
 * The SDK's own cache does not do: in a session's last five minutes, it makes each request wait for
 * STS and fail with it, and it repeats a refused call without a pause.
 *
 * 1. A request waits for STS, or fails with it, only if there are no valid credentials.
 * 2. The number of calls to STS does not depend on the number of requests, even of denied ones.
 * 3. An unused session sends nothing.
 */
import { raced, withTimeout } from "../../lib/abort.ts";
import { type Clock, systemClock } from "../../lib/clock.ts";
import { partsOf, WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { backoffMs } from "../../lib/retry/retry.ts";
import { failureClassOf } from "../../lib/ufs-failures.ts";
import { httpStatusOf, s3Error } from "../errors.ts";
import type { Role } from "./role-options.ts";

export interface Credentials {
  readonly accessKeyId: string;
  readonly secretAccessKey: string;
  readonly sessionToken?: string;
  readonly expiration?: Date;
}

/** How long before the end a renewal starts. For a short session, it is a third of its duration. */
const renewalLeadMs = 600_000;
/** Shorter than the check of a new mount, whose own timeout could not name the role. */
const waitMs = 5000;
/** The minimum interval between renewals for requests that the bucket has denied. */
const replacementIntervalMs = 60_000;
const operation = "Cannot get credentials";

export class RoleSession {
  readonly #role: Role;
  readonly #assume: () => Promise<Credentials>;
  readonly #clock: Clock;
  /** The times here and below are monotonic, because the worker's date may be wrong. */
  #current: { credentials: Credentials; renewAtMs: number; endMs: number } | undefined;
  #failure: { error: WeirError; count: number; retryAtMs: number } | undefined;
  #renewal: Promise<Credentials> | undefined;
  #replacedMs = -Infinity;

  /** `assume` calls STS once, and throws the SDK's errors. */
  constructor(role: Role, assume: () => Promise<Credentials>, clock = systemClock) {
    this.#role = role;
    this.#assume = assume;
    this.#clock = clock;
  }

  /**
   * Returns valid credentials. `isDenied` says that the bucket has denied a request with them.
   * @throws WeirError as `renew`
   */
  async credentials({ isDenied = false } = {}): Promise<Credentials> {
    const nowMs = this.#clock.monotonicMs();
    const failure = this.#failure;
    const isPausing = failure !== undefined && nowMs < failure.retryAtMs;
    const current = this.#current;
    if (current === undefined || nowMs >= current.endMs) {
      if (isPausing) throw failure.error;
      return await this.renew();
    }
    // The role's owner may have revoked its sessions. That looks just like a request that the
    // role's policy forbids, of which a program can make thousands.
    if (isDenied && nowMs - this.#replacedMs >= replacementIntervalMs) {
      this.#replacedMs = nowMs;
      return await this.renew();
    }
    if (nowMs >= current.renewAtMs && !isPausing) this.#start().catch(() => undefined);
    return current.credentials;
  }

  /**
   * Assumes the role now.
   * @throws WeirError `PermissionDenied` if STS refuses; `Unavailable` or `Busy` if it is failing
   */
  renew(): Promise<Credentials> {
    const wait = (signal: AbortSignal) =>
      raced(this.#start(), signal).catch((thrown: unknown) => {
        if (!signal.aborted) throw thrown;
        throw outage(this.#role, "Unavailable", `no response within ${waitMs / 1000} s`, thrown);
      });
    return withTimeout(waitMs, undefined, wait, this.#clock);
  }

  #start(): Promise<Credentials> {
    this.#renewal ??= this.#call().finally(() => (this.#renewal = undefined));
    return this.#renewal;
  }

  async #call(): Promise<Credentials> {
    const startMs = this.#clock.monotonicMs();
    try {
      const credentials = await this.#assume();
      // A server may grant less than was asked for. An end in the past shows a wrong clock.
      const askedMs = 1000 * this.#role.durationSeconds;
      const leftMs = (credentials.expiration?.getTime() ?? 0) - this.#clock.wallMs();
      const durationMs = leftMs > 0 ? Math.min(leftMs, askedMs) : askedMs;
      const leadMs = Math.min(renewalLeadMs, durationMs / 3);
      const expiryMs = startMs + durationMs;
      // Leave time for a signed request to reach the bucket.
      this.#current = { credentials, renewAtMs: expiryMs - leadMs, endMs: expiryMs - leadMs / 10 };
      this.#failure = undefined;
      return credentials;
    } catch (thrown) {
      const count = this.#failure?.count ?? 0;
      const retryAtMs = this.#clock.monotonicMs() + backoffMs(policies.restart, count);
      this.#failure = { error: stsError(this.#role, thrown), count: count + 1, retryAtMs };
      throw this.#failure.error;
    }
  }
}

/** Never returns a code that describes an object. Ceph's 404 for a missing role would delete files. */
function stsError(role: Role, cause: unknown): WeirError {
  const error = s3Error(cause, operation);
  const { reason } = partsOf(error.message);
  const { name } = cause as Error;
  const status = httpStatusOf(cause);
  if (name === "Throttling" || failureClassOf(error) === "throttled")
    return outage(role, "Busy", reason, cause);
  const refusal = (text: string) =>
    new WeirError("PermissionDenied", `${operation}: ${text}`, { cause });
  if (name === "CredentialsProviderError" && error.code === "PermissionDenied") {
    return refusal(
      `there are none with which to assume the role "${role.arn}" (${(cause as Error).message}). ` +
        "Hint: set the options accessKey and secretKey, or give the workers an AWS identity",
    );
  }
  if (status === undefined || status < 400 || failureClassOf(error) === "outage")
    return outage(role, "Unavailable", reason, cause);
  // The syntax of the other parameters has been checked.
  const hint =
    status === 400 && name !== "ExpiredToken"
      ? "check roleArn, and that the role and the server allow this roleDurationSeconds"
      : "check that the role exists, that the mount's or workers' credentials are valid and allowed " +
        "sts:AssumeRole, and that the role's trust policy accepts them with this externalId";
  return refusal(`${serverOf(role)} refused the role "${role.arn}": ${reason}. Hint: ${hint}`);
}

function outage(role: Role, code: "Unavailable" | "Busy", reason: string, cause: unknown) {
  const hint =
    code === "Busy" ? "" : ". Hint: the options stsRegion and stsEndpoint choose the server";
  const message = `${serverOf(role)} is unavailable for the role "${role.arn}": ${reason}${hint}`;
  return new WeirError(code, `${operation}: ${message}`, { cause });
}

function serverOf({ stsEndpoint }: Role): string {
  return stsEndpoint === undefined ? "STS" : `STS at ${stsEndpoint}`;
}
