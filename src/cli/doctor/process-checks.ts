/** Compares the versions, settings, clocks, disks and certificates that the processes report. */
import type { ListedProcess } from "../../client/monitoring/process-list.ts";
import type { ProcessInfo, Setting } from "../../client/monitoring/processes.ts";
import type { TierConfig } from "../../lib/config/worker-config.ts";
import { dayMs } from "../../security/tls/certificates.ts";
import { bytesText } from "../../lib/bytes-text.ts";
import { durationText } from "../../lib/units.ts";
import { countOf } from "../format/output.ts";
import type { Results } from "./report.ts";

export interface Inspected extends Pick<ListedProcess, "id" | "kind"> {
  readonly info: Pick<
    ProcessInfo,
    "version" | "clockSkewMs" | "disks" | "certificateExpiresAtMs" | "mountPointProblem"
  >;
  readonly settings: readonly Setting[];
}

/**
 * Clock skew at which to warn. Workers accept a write token without asking a master only if it
 * seems less than 2 s old, so a larger skew interferes with that check.
 */
const maxSkewMs = 2000;
/** A disk counts as nearly full if its free space is below both this value and 10% of its size. */
const lowSpaceBytes = 5e9;
const certificateWarningMs = 7 * dayMs;
/**
 * Matches the settings that must be equal on all masters. If they differed, a failover would change
 * the cluster's behaviour.
 */
const sharedKey =
  /^master\.(?!dataDir|root|reserved|segment)|^security\.(super|squash|anonymous|group|static|block)/;

export function checkProcesses(results: Results, processes: readonly Inspected[]): void {
  checkAgreement(results, processes);
  checkClocks(results, processes);
  checkMountPoints(results, processes);
  for (const each of processes) {
    checkDisks(results, each);
    checkCertificate(results, each);
  }
  const disks = processes.flatMap(({ info }) => info.disks);
  results.done("disks", countOf(disks.length, "directory", "directories"));
}

function valueOf({ settings }: Inspected, wanted: string): unknown {
  return settings.find(({ key }) => key === wanted)?.value;
}

function checkAgreement(results: Results, processes: readonly Inspected[]): void {
  const compare = (subject: string, values: Map<string, string>, hint: string) => {
    if (values.size < 2) return;
    const examples = [...values].map(([value, id]) => `${id} has ${value}`).join(", ");
    results.warn("configuration", `${subject} differs: ${examples}`, hint);
  };
  // Mounts may outlive an upgrade. The masters refuse those that are too old.
  const upgraded = processes.filter(({ kind }) => kind !== "mount");
  compare(
    "The release",
    new Map(upgraded.map(({ id, info }) => [info.version, id])),
    "Finish the rolling upgrade, or go back; see weir cluster upgrade status",
  );
  const masters = processes.filter(({ kind }) => kind === "master");
  for (const key of new Set(masters.flatMap(({ settings }) => settings.map((each) => each.key)))) {
    if (!sharedKey.test(key)) continue;
    const values = new Map(
      masters.map((each) => [JSON.stringify(valueOf(each, key) ?? null), each.id]),
    );
    compare(key, values, "Use one value on all masters, and restart them one at a time");
  }
}

function checkClocks(results: Results, processes: readonly Inspected[]): void {
  const hint = "Synchronize the clocks of both hosts with NTP: timedatectl set-ntp true";
  const skewOf = ({ info }: Inspected) => info.clockSkewMs;
  const servers = processes.filter(isServer).sort((a, b) => skewOf(a) - skewOf(b));
  // Use the server with the median clock as the reference. One wrong clock then causes only one
  // warning, even if it is the clock of the machine that runs this command.
  const reference = servers[Math.floor(servers.length / 2)];
  if (reference === undefined) return;
  const fatalMs = Number(valueOf(reference, "security.blockTokenLifetimeMs")) / 2;
  const compare = (name: string, skewMs: number, checksTokens: boolean) => {
    const offMs = Math.abs(skewMs - skewOf(reference));
    if (offMs < maxSkewMs) return;
    const direction = skewMs > skewOf(reference) ? "ahead of" : "behind";
    const message = `The clock of ${name} is ${durationText(offMs)} ${direction} ${reference.id}`;
    if (!checksTokens || offMs < fatalMs) results.warn("clocks", message, hint);
    else results.error("clocks", `${message}, so workers may reject reads and writes`, hint);
  };
  compare("this machine", 0, false);
  for (const each of processes) compare(each.id, skewOf(each), isServer(each));
  results.done("clocks", `${countOf(processes.length, "process", "processes")} and this machine`);
}

function isServer({ kind }: Inspected): boolean {
  return kind === "master" || kind === "worker";
}

function checkMountPoints(results: Results, processes: readonly Inspected[]): void {
  for (const [problem, workers] of Map.groupBy(processes, ({ info }) => info.mountPointProblem)) {
    if (problem === undefined) continue;
    const [reason, hint = ""] = problem.split(". Hint: ");
    const names = workers.map(({ id }) => id).join(", ");
    const message = `Traced jobs and those that use the mount's paths cannot run on ${names}: ${reason!}`;
    results.warn(
      "workers",
      message,
      hint.replace(/^./, (first) => first.toUpperCase()),
    );
  }
}

function checkDisks(results: Results, process: Inspected): void {
  const tiers = (valueOf(process, "worker.tiers") ?? []) as readonly TierConfig[];
  for (const { path, purpose, freeBytes, totalBytes, error } of process.info.disks) {
    const disk = `The disk of ${process.id}'s ${purpose} ("${path}")`;
    // Do not warn about low space in a tier directory, since a cache is expected to fill its disk.
    // The worker reports a problem itself if it runs out of space.
    const isCache = tiers.some(({ directories }) => directories.includes(path));
    if (error !== undefined) {
      results.error("disks", `${disk} cannot be measured: ${error}`, "Check the disk with dmesg");
    } else if (!isCache && freeBytes < Math.min(lowSpaceBytes, totalBytes / 10)) {
      const message = `${disk} has only ${bytesText(freeBytes)} of ${bytesText(totalBytes)} free`;
      results.warn("disks", message, "Free space on that file system, or enlarge it");
    }
  }
}

/**
 * Warns if the certificate of a gateway or FUSE mount expires soon. The certificates of masters and
 * workers are checked by `checkHealth` instead.
 */
function checkCertificate(results: Results, process: Inspected): void {
  const { certificateExpiresAtMs: endMs = Infinity } = process.info;
  if (isServer(process) || endMs - Date.now() > certificateWarningMs) return;
  const message = `The certificate of ${process.id} expires on ${new Date(endMs).toUTCString()}`;
  results.warn("certificates", message, `Replace it with weir cert issue ${process.kind}`);
}
