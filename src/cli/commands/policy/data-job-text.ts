/** Formats the status of data jobs, and of migration policy runs. */
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { TreeOpInfo } from "../../../rpc/protocol/types/tree-ops.ts";
import { emptyReport, type RestoreJob } from "../../../rpc/protocol/types/restores.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { durationText } from "../../../lib/units.ts";
import { countOf, countText, joinParts, linesText } from "../../format/output.ts";
import { skippedLinkLines } from "../../format/links-text.ts";
import { showPath } from "../../paths.ts";
import { toApiMessage } from "../../../api/paths.ts";
import { quoteName } from "../../../lib/printable.ts";

type Progress = Pick<
  TreeOpInfo,
  | "state"
  | "done"
  | "failed"
  | "failures"
  | "scanned"
  | "matched"
  | "matchedBytes"
  | "samples"
  | "skippedLinks"
>;

export function timeText({ sec }: Timestamp): string {
  return timeTextOfMs(sec * 1000);
}

function timeTextOfMs(timeMs: number): string {
  return new Date(timeMs).toISOString().replace(".000", "");
}

/** Describes an operation in a few words. */
export function workText({ work }: TreeOpInfo): string {
  if (work.kind === "migrate") return work.isDryRun ? "migration dry run" : "migration";
  if (work.kind === "data") {
    const { what, pattern, replicas } = work.job;
    const job = replicas === undefined ? what : `${what} to ${countOf(replicas, "worker")}`;
    return pattern === undefined ? job : `${job}: ${showPath(pattern)}`;
  }
  if (work.kind === "restore")
    return `restore ${work.job.isDryRun ? "dry run " : ""}as of ${timeTextOfMs(work.job.asOfMs)}`;
  if (work.kind === "remove") return "remove";
  if (work.kind === "defaults") return "default owner and modes";
  const { mode, uid, gid } = work.change;
  return joinParts([
    mode && "mode",
    uid !== undefined && `user ${uid}`,
    gid !== undefined && `group ${gid}`,
  ]);
}

const movedWords = {
  load: "loaded",
  free: "freed",
  persist: "written",
  replicate: "copied",
} as const;

type LiveProgress = Pick<
  TreeOpInfo,
  | "work"
  | "restored"
  | "openDirectories"
  | "pendingFiles"
  | "movedBytes"
  | "leftMs"
  | "totalBytes"
  | "totalFiles"
>;

/** Formats an operation's progress as one line. */
export function progressText(progress: Progress & Partial<LiveProgress>): string {
  const { failed, openDirectories = 0, pendingFiles = 0, leftMs, skippedLinks } = progress;
  return joinParts([
    ...doneTexts(progress),
    failed > 0 && `${countText(failed)} failed`,
    skippedLinks && `${countOf(skippedLinks.count, "link")} not followed`,
    openDirectories > 0 && `${countOf(openDirectories, "directory", "directories")} left`,
    pendingFiles > 0 && `${countOf(pendingFiles, "file")} in flight`,
    leftMs !== undefined && `about ${durationText(leftMs)} to go`,
  ]);
}

function doneTexts(progress: Progress & Partial<LiveProgress>): readonly string[] {
  const { work, scanned, matched, matchedBytes, done, movedBytes = 0, totalBytes } = progress;
  // For recursive attribute changes and removals, the number of scanned entries does not reflect
  // progress, so omit it.
  if (work?.kind === "change" || work?.kind === "remove" || work?.kind === "defaults")
    return [`${countText(done)} done`];
  if (work?.kind === "restore") return restoredTexts(progress, work.job);
  const scannedText = `${countOf(scanned, "entry", "entries")} scanned`;
  if (work?.kind === "data") {
    const all = totalBytes === undefined ? "" : ` of ${bytesText(totalBytes)}`;
    const { totalFiles } = progress;
    const files =
      totalFiles === undefined
        ? countOf(done, "file")
        : `${countText(done)} of ${countOf(totalFiles, "file")}`;
    return [
      scannedText,
      `${files} done`,
      `${bytesText(matchedBytes)}${all} processed`,
      `${bytesText(movedBytes)} ${movedWords[work.job.what]}`,
    ];
  }
  const found = `${countOf(matched, "file")} found (${bytesText(matchedBytes)})`;
  return [scannedText, found, `${countText(done)} done (${bytesText(movedBytes)})`];
}

function restoredTexts(progress: Progress & Partial<LiveProgress>, job: RestoreJob): string[] {
  const { matched, matchedBytes, done, movedBytes = 0, restored = emptyReport } = progress;
  const [files, bytes] = job.isDryRun ? [matched, matchedBytes] : [done, movedBytes];
  const directories = countOf(restored.directories, "directory", "directories");
  const outcome = job.isDryRun ? "would be restored" : "restored";
  return [
    `${countOf(files, "file")} (${bytesText(bytes)}) and ${directories} ${outcome}`,
    ...(restored.unchanged > 0 ? [`${countText(restored.unchanged)} unchanged`] : []),
    ...(restored.skipped > 0 ? [`${countText(restored.skipped)} skipped`] : []),
  ];
}

/** Formats the result of a restore. It names the time in UTC, so that a wrong zone shows. */
export function restoreText(info: TreeOpInfo, job: RestoreJob): string {
  const { skips, skipped, privateDirectories } = info.restored ?? emptyReport;
  const closed = countOf(privateDirectories, "directory", "directories");
  const lines = [
    ...skips.map(
      ({ path, reason }) => `  skipped: ${quoteName(showPath(path))}: ${toApiMessage(reason)}`,
    ),
    ...(skipped > skips.length ? [`  … and ${countText(skipped - skips.length)} more`] : []),
    ...(privateDirectories > 0
      ? [`  mode 0700 for ${closed} whose rights the bucket has not kept, or were another user's`]
      : []),
  ];
  const details = detailsText(info, { isDryRun: job.isDryRun, verb: "restore" });
  return `As of ${timeTextOfMs(job.asOfMs)}: ${progressText(info)}\n${details}${linesText(lines)}`;
}

/** Formats the first matching files and the first failures, one per line. */
export function detailsText(
  { failures, failed, samples, matched, skippedLinks }: Progress,
  { isDryRun, verb = "migrate" }: { readonly isDryRun: boolean; readonly verb?: string },
): string {
  const lines = [
    ...samples.map(
      (path) => `  ${isDryRun ? `would ${verb}` : "found"}: ${quoteName(showPath(path))}`,
    ),
    ...(samples.length > 0 && matched > samples.length
      ? [`  … and ${countText(matched - samples.length)} more`]
      : []),
    ...failures.map(
      ({ path, detail }) =>
        `  failed: ${path === "" ? "(removed)" : quoteName(showPath(path))}: ${toApiMessage(detail)}`,
    ),
    ...(failed > failures.length ? [`  … and ${countText(failed - failures.length)} more`] : []),
    ...skippedLinkLines(skippedLinks).map((line) => `  ${line}`),
  ];
  return linesText(lines);
}
