/**
 * Revokes certificates and rotates the cluster secret. Both first ask the running processes about
 * their credentials, so that a mistake cannot lock them out. Everything requires the role `admin`.
 */
import pMap from "p-map";
import { sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { policies, type RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Revocation } from "../../rpc/protocol/revocations.ts";
import type { WeirClient } from "../client.ts";
import { isRefusal, type ListedProcess } from "../monitoring/process-list.ts";
import type { ProcessCredentials } from "../monitoring/processes.ts";

type Admin = Pick<WeirClient, "masters" | "processes">;
type Report = ListedProcess & { readonly found?: ProcessCredentials; readonly error?: string };

const limits = { deadlineMs: 120_000, idempotent: true };
/** Servers need about a second to follow a step and to reload NATS. */
const settling: RetryPolicy = { ...policies.slow, attempts: 8 };
/** Lets requests finish whose block tokens were signed just before the new secret became active. */
const overlapMs = 3000;

const isServer = ({ kind }: ListedProcess) => kind === "master" || kind === "worker";

async function survey(
  { processes }: Admin,
  wanted: (each: ListedProcess) => boolean,
): Promise<Report[]> {
  let refusal: Error | undefined;
  const ask = async (each: ListedProcess): Promise<Report> => {
    try {
      return { ...each, found: await processes.credentials(each) };
    } catch (error) {
      if (isRefusal(error)) refusal ??= error as Error;
      return { ...each, error: (error as Error).message };
    }
  };
  const reports = await pMap((await processes.list(5000)).filter(wanted), ask, { concurrency: 32 });
  // One refusal must not end the survey, or a hostile process could prevent its own revocation.
  if (refusal !== undefined && !reports.some(({ found }) => found)) throw refusal;
  return reports;
}

function requireSecure({ masters }: Admin, operation: string): void {
  if (masters.credentials !== undefined) return;
  throw new WeirError("NotSupported", `${operation}: the cluster has security.insecure set`);
}

/** Lists the revoked certificates, oldest first. */
export async function revokedCertificates({ masters }: Admin): Promise<readonly Revocation[]> {
  const options = { ...limits, deadlineMs: 30_000 };
  return (await masters.call(masterApi.revokedCertificates, {}, options)).certificates;
}

/**
 * Revokes a certificate permanently. Returns the ids of the servers that did not respond, and
 * whether a running master or worker used the certificate.
 * @throws WeirError `Busy` if no majority of the masters would remain, or if a process uses the
 *   certificate and `force` is not set; `InvalidArgument` for the caller's own certificate
 */
export async function revokeCertificate(
  admin: Admin,
  id: string,
  { reason = "", force = false }: { reason?: string | undefined; force?: boolean | undefined } = {},
): Promise<{ unreachable: string[]; wasUsedByServer: boolean }> {
  const operation = `Cannot revoke certificate ${id}`;
  requireSecure(admin, operation);
  const reports = await survey(admin, (each) => isServer(each) || each.isUp);
  const users = reports.filter(({ found }) =>
    [found?.certificateId, found?.nats?.certificateId].includes(id),
  );
  const { members } = await admin.masters.call(
    masterApi.clusterMembers,
    {},
    { ...limits, deadlineMs: 30_000 },
  );
  const voters = members.filter(({ role }) => role !== "learner").map(({ name }) => name);
  const left = reports.filter(
    (each) => voters.includes(each.id) && each.found && !users.includes(each),
  );
  const hint = "Hint: first replace the certificate with weir cert issue";
  if (left.length <= voters.length / 2) {
    const state = `only ${left.length} of ${voters.length} masters respond and use another one`;
    throw new WeirError("Busy", `${operation}: ${state}, expected a majority. ${hint}`);
  }
  if (users.length > 0 && !force) {
    const names = users.map((each) => each.id).join(", ");
    const forced = "or pass --force to cut them off together with their unpersisted data";
    throw new WeirError("Busy", `${operation}: it is used by ${names}. ${hint}, ${forced}`);
  }
  await admin.masters.call(masterApi.revokeCertificate, { certificateId: id, reason }, limits);
  return {
    unreachable: reports.filter((each) => isServer(each) && !each.found).map((each) => each.id),
    wasUsedByServer: users.some(isServer),
  };
}

/**
 * Moves the cluster to the last secret in the servers' files, and retires the others. It can be
 * repeated after any failure. Returns that secret's fingerprint, and what is left to do.
 * @param options.expected The fingerprint that the last secret must have.
 * @param options.force Continue without the servers that do not respond.
 * @throws WeirError `Busy`, with the servers that are not ready
 */
export async function retireOldSecrets(
  admin: Admin,
  { expected, force = false }: { expected?: string | undefined; force?: boolean | undefined },
): Promise<{ secret: string; wasRotated: boolean; warnings: string[] }> {
  const operation = "Cannot retire the old cluster secret";
  requireSecure(admin, operation);
  const first = (await survey(admin, isServer)).flatMap(({ found }) => found ?? []);
  const all = [...new Set(first.flatMap(({ accepted }) => accepted))];
  const longest = first.map(({ stored }) => stored).sort((a, b) => b.length - a.length)[0];
  const to = expected ?? longest?.at(-1) ?? "";

  type Check = (found: ProcessCredentials) => string | false;
  const settle = async (check: Check, skipsDown: boolean) => {
    for (const retry = new Retry(settling); ;) {
      const problems = (await survey(admin, isServer)).flatMap(({ id, found, error }) => {
        const problem = found ? check(found) : !skipsDown && `cannot be checked (${error!})`;
        return problem === false ? [] : [`${id} ${problem}`];
      });
      if (problems.length === 0 || !(await retry.again())) return problems;
    }
  };
  const ensure = async (check: Check) => {
    const problems = await settle(check, force);
    if (problems.length === 0) return;
    throw new WeirError(
      "Busy",
      `${operation}: ${problems.join("; ")}. Hint: copy the file "secret" to all masters and workers, ` +
        "update shared NATS servers with weir cert nats-config, and retry. --force skips servers that are down",
    );
  };

  await ensure(({ stored, nats }) => {
    if (stored.at(-1) !== to) return "does not have the new secret";
    if (!all.every((each) => stored.includes(each))) return "lacks a secret that is still accepted";
    return (
      nats?.secrets.includes(to) === false &&
      `cannot use the new secret at the NATS server "${nats.name}"`
    );
  });
  await admin.masters.call(masterApi.rotateSecret, { to, step: "activate" }, limits);
  await ensure(({ accepted }) => accepted[0] !== to && "has not heard from the leader");
  if (all.length > 1) await sleep(overlapMs);
  await admin.masters.call(masterApi.rotateSecret, { to, step: "retire" }, limits);
  const warnings = await settle(({ accepted, nats }) => {
    if (accepted.length > 1) return "accepts the old secret until it hears from the leader";
    if (nats?.secrets.some((each) => each !== to) === true)
      return `uses the NATS server "${nats.name}", which still accepts the old secret`;
    return (
      nats?.isComplete === false &&
      `uses the NATS server "${nats.name}", which did not answer and may still accept the old secret`
    );
  }, false);
  return { secret: to, wasRotated: all.length > 1, warnings };
}
