/** How operations on trees and runs of data policies are shown. */
import type { DataPolicyRun, Timestamp, TreeOpInfo } from "../../../rpc/protocol/namespace.ts";
import { bytesText, countOf, countText, durationText } from "../../output.ts";
import { showPath } from "../../paths.ts";

type Progress = Pick<
  TreeOpInfo,
  "state" | "done" | "failed" | "failures" | "scanned" | "matched" | "matchedBytes" | "samples"
>;

export function timeText({ sec }: Timestamp): string {
  return new Date(sec * 1000).toISOString().replace(".000", "");
}

/** As programs get it: paths as text, times as ISO 8601. */
export function treeOpValue(treeOp: TreeOpInfo) {
  const { path, startedAt } = treeOp;
  return {
    ...treeOp,
    path: path === undefined ? undefined : showPath(path),
    startedAt: timeText(startedAt),
    ...shownPaths(treeOp),
  };
}

export function runValue(treeOp: DataPolicyRun) {
  const { startedAt, endedAt } = treeOp;
  return {
    ...treeOp,
    startedAt: timeText(startedAt),
    endedAt: timeText(endedAt),
    ...shownPaths(treeOp),
  };
}

function shownPaths({ failures, samples }: Progress) {
  return {
    failures: failures.map((each) => ({ ...each, path: showPath(each.path) })),
    samples: samples.map(showPath),
  };
}

/** What an operation does, in a few words. */
export function workText({ work }: TreeOpInfo): string {
  if (work.kind === "migrate") return work.isTrial ? "trial of a policy" : "run of a policy";
  if (work.kind === "data") {
    const { what, pattern, replicas } = work.job;
    const job = replicas === undefined ? what : `${what} to ${countOf(replicas, "worker")}`;
    return pattern === undefined ? job : `${job}: ${showPath(pattern)}`;
  }
  if (work.kind === "remove") return "remove";
  const { mode, uid, gid } = work.change;
  const parts = [
    mode && "mode",
    uid === undefined ? undefined : `user ${String(uid)}`,
    gid === undefined ? undefined : `group ${String(gid)}`,
  ];
  return parts.filter((part) => part !== undefined).join(", ");
}

const movedWords = {
  load: "loaded",
  free: "freed",
  persist: "written",
  replicate: "copied",
} as const;

type Going = Pick<
  TreeOpInfo,
  "work" | "openDirectories" | "pendingFiles" | "movedBytes" | "leftMs" | "totalBytes"
>;

/** How far it is, on one line. */
export function progressText(of: Progress & Partial<Going>): string {
  const parts = [
    ...doneTexts(of),
    ...(of.failed > 0 ? [`${countText(of.failed)} failed`] : []),
    ...(of.openDirectories
      ? [`${countOf(of.openDirectories, "directory", "directories")} left`]
      : []),
    ...(of.pendingFiles ? [`${countOf(of.pendingFiles, "file")} in flight`] : []),
    ...(of.leftMs === undefined ? [] : [`about ${durationText(of.leftMs)} to go`]),
  ];
  return parts.join(", ");
}

function doneTexts(of: Progress & Partial<Going>): readonly string[] {
  const { work, scanned, matched, matchedBytes, done, movedBytes = 0, totalBytes } = of;
  // Of a change all that is looked at is changed; a removal looks at few names.
  if (work?.kind === "change" || work?.kind === "remove") return [`${countText(done)} done`];
  const looked = `${countOf(scanned, "name")} looked at`;
  if (work?.kind === "data") {
    const all = totalBytes === undefined ? "" : ` of ${bytesText(totalBytes)}`;
    return [
      ...[looked, `${countOf(done, "file")} done`, `${bytesText(matchedBytes)}${all} gone through`],
      `${bytesText(movedBytes)} ${movedWords[work.job.what]}`,
    ];
  }
  const found = `${countOf(matched, "file")} found (${bytesText(matchedBytes)})`;
  return [looked, found, `${countText(done)} done (${bytesText(movedBytes)})`];
}

/** The first failures and samples, a line each: of a trial what would be done, else what was found to be done. */
export function detailsText(
  { failures, failed, samples, matched }: Progress,
  { isTrial }: { readonly isTrial: boolean },
): string {
  const lines = [
    ...samples.map((path) => `  ${isTrial ? "would go" : "found"}: ${showPath(path)}`),
    ...(samples.length > 0 && matched > samples.length
      ? [`  … and ${countText(matched - samples.length)} more`]
      : []),
    ...failures.map(({ path, detail }) => `  failed: ${showPath(path)}: ${detail}`),
    ...(failed > failures.length ? [`  … and ${countText(failed - failures.length)} more`] : []),
  ];
  return lines.map((line) => `${line}\n`).join("");
}
