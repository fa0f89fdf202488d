/**
 * Generates the POSIX shell script that runs a job on a compute engine's node, so that nodes need
 * no Weir installation. The script stops the job if it times out or the worker stops renewing its
 * lease, and reports the result through shared files (mailbox.ts).
 *
 * Invariants
 * 1. The watchdogs for the timeout and the lease run in the job's process group, so they can stop
 *    it even if its parent processes die.
 * 2. Strings from the job are always shell-quoted. Its environment variables are set only for its
 *    own program, not for the script.
 */
import { WeirError } from "../../lib/errors.ts";
import { answerLoop } from "../open-files.ts";
import { exportsOf, type JobStart, quoted } from "../sandbox/confinement.ts";
import { linkDirectories, newLinkName } from "../temporary-directory.ts";

/**
 * Exit statuses with which the script reports why it could not start the job. The job's own exit
 * status is written to the file `report` instead.
 */
export const refusals = {
  notShared: 71,
  otherUser: 72,
  noTools: 73,
  noProgram: 74,
  stale: 75,
} as const;

/** Programs that a node needs in addition to `/bin/sh`. */
export const nodeTools = ["cat", "dd", "env", "id", "setsid", "sleep", "wc"] as const;

/** A stream moves on to its next segment file at this size, which it exceeds by 1 MiB at most. */
export const segmentBytes = 3 * 1024 * 1024;

export interface NodeTimes {
  /** Heartbeat interval between worker and node. */
  readonly beatMs: number;
  /** Time without heartbeats after which either side aborts the job. */
  readonly heartbeatTimeoutMs: number;
  /** Delay between SIGTERM and SIGKILL. */
  readonly killGraceMs: number;
}

export interface NodeOrder extends NodeTimes {
  readonly start: JobStart;
  /** Candidate paths of the program. The node runs the first executable one. */
  readonly candidates: readonly string[];
  /** File that captures standard output, if any. */
  readonly stdout: string | undefined;
  /** Replace TMPDIR by a short link on the node, if one can be made. */
  readonly shortensTmp?: boolean;
  /** The names of variables that the job gets from the node, and cannot set itself. */
  readonly inherited?: readonly string[] | undefined;
  /** If set, the node tells the worker which files the job has open there. */
  readonly checkpointDirectory?: string | undefined;
  /** Undefined for no limit. */
  readonly timeoutMs: number | undefined;
}

/**
 * Returns a command that runs the script at `path`, after checking that the script is readable and
 * that the current user is `uid`.
 */
export function nodeCommand(path: string, uid: number): string[] {
  const steps = [
    `[ "$(id -u)" = ${uid} ] || exit ${refusals.otherUser}`,
    `[ -r "$0" ] || exit ${refusals.notShared}`,
    'exec /bin/sh "$0" supervise',
  ];
  return ["/bin/sh", "-c", steps.join("; "), path];
}

/** @throws WeirError `InvalidArgument` for an invalid variable name or a NUL character */
export function nodeScript(order: NodeOrder): string {
  const { command, directory, environment, variables } = order.start;
  const capture = order.stdout === undefined ? "" : `>${quoted(order.stdout)}`;
  const tmp = quoted(environment["TMPDIR"] ?? directory);
  const links =
    order.shortensTmp === true ? linkDirectories.map((each) => `${each}/${newLinkName()}`) : [];
  const { inherited = [] } = order;
  const passed = inherited.map((name) => `\${${name}+"${name}=$${name}"} `).join("");
  const own = Object.entries({ ...environment, ...variables });
  const script = `
supervise() {
  cd "\${0%/*}" && [ -w report ] || exit ${refusals.notShared}
  for tool in ${nodeTools.join(" ")}; do command -v $tool >/dev/null || exit ${refusals.noTools}; done
  # An engine may restart a job after losing its node, while the first run is still writing.
  [ ! -s report ] || exit ${refusals.stale}
  for program in ${order.candidates.map(quoted).join(" ")} ''; do
    [ -f "$program" ] && [ -x "$program" ] && break
  done
  [ -n "$program" ] || exit ${refusals.noProgram}
  # Order matters: the worker first revokes the lease, then checks whether the job has begun.
  echo begun >>report
  for link in ${links.join(" ")} ''; do
    [ -n "$link" ] && ln -sT ${tmp} "$link" 2>/dev/null && break
  done
  [ -e lease ] && {
    setsid /bin/sh "$0" guard "$program" </dev/null | record stderr
  } 3>&1 | record stdout
  [ -z "$link" ] || rm -f "$link"
  echo ended >>report
}

# Copies standard input to a stream's segment files (output-reader.ts). Each dd closes the file,
# which makes NFS show the bytes to the worker.
record() {
  segment=0 total=0 size=2 reads=1
  echo 0 >"$1.0"
  while dd bs=65536 count=$reads 2>/dev/null >>"$1.$segment"; do
    added=$(($(wc -c <"$1.$segment") - size))
    [ $added -gt 0 ] || break
    total=$((total + added)) size=$((size + added)) reads=1
    if [ $added -ge 32768 ]; then reads=16; elif [ $added -lt 4096 ]; then sleep 0.05; fi
    if [ $size -ge ${segmentBytes} ]; then
      segment=$((segment % 2 + 1)) size=$((\${#total} + 1))
      echo $total >"$1.$segment"
    fi
  done
  # A full disk must not end the job with SIGPIPE.
  cat >/dev/null
}

guard() {
  trap '' TERM
  ${order.timeoutMs === undefined ? "" : `{ sleep ${order.timeoutMs / 1000}; end late; } &`}
  { hold_lease; end abandoned; } &
  ${order.checkpointDirectory === undefined ? "" : `{ ${answerLoop(order.checkpointDirectory, order.beatMs)}; } >/dev/null 2>&1 &`}
  # cat dies with the group, so record ends even if an escaped process keeps a stream open.
  {
    {
      (trap - TERM; umask 022; exec env -i ${passed}/bin/sh "$0" run "$1" 2>&4 3>&- 4>&- ${capture})
      end "status $?" &
    } | cat >&3
  } 4>&1 | cat
  kill -KILL 0
}

end() {
  echo "$1" >>report
  exec >/dev/null 4>&-
  kill -TERM 0
  sleep ${order.killGraceMs / 1000}
  kill -KILL 0
}

# Counts beats: the clocks of two machines need not agree.
hold_lease() {
  beat=0 renewed=0 last=
  while [ -e lease ] && [ $((beat - renewed)) -le ${Math.ceil(order.heartbeatTimeoutMs / order.beatMs)} ]; do
    beat=$((beat + 1))
    echo $beat 1<>pulse
    read -r lease <lease
    [ "$lease" = "$last" ] || last=$lease renewed=$beat
    sleep ${order.beatMs / 1000}
  done
}

run() {
  cd ${quoted(directory)} || exit
  unset OLDPWD
${exportsOf(own.filter(([name]) => !inherited.includes(name)))}
  for weir_link in ${links.join(" ")} ''; do
    [ -n "$weir_link" ] && [ "$weir_link" -ef ${tmp} ] && TMPDIR=$weir_link
  done
  exec "$1" ${command.slice(1).map(quoted).join(" ")}
}

"$@"
`;
  // A shell drops NUL characters, so it would run a different command than the permitted one.
  if (!script.includes("\0")) return script;
  throw new WeirError(
    "InvalidArgument",
    "Cannot run the job: an argument, path or variable contains a NUL character",
  );
}
