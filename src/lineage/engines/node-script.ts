/**
 * What runs on a node of an engine: one script of a POSIX shell, so that nothing of Weir has to be installed there. It holds the job to
 * its timeout and its lease, and writes down how it went, in the files beside it (mailbox.ts). Pure.
 *
 * Invariants
 * 1. The job is one process group with its two guards: it is ended in time even if all above it is killed.
 * 2. Texts of a job get into the script as quoted words alone, and its variables are set only for its program.
 */
import { WeirError } from "../../lib/errors.ts";
import { exportsOf, type JobStart, quoted } from "../confinement.ts";

/** Why the script has not started the job, as its status. What a job ends with is never the status of the script. */
export const refusals = {
  notShared: 71,
  otherUser: 72,
  noTools: 73,
  noProgram: 74,
  stale: 75,
} as const;

/** What a node needs beside `/bin/sh`. */
export const nodeTools = ["cat", "env", "id", "setsid", "sleep", "tail"] as const;

/** Bytes of each stream that are kept. */
export const tailBytes = 8192;

export interface NodeTimes {
  /** How often the worker and the node show each other that they are there. */
  readonly beatMs: number;
  /** After so long without that, each gives the other up. */
  readonly silenceMs: number;
  /** How long a job that is being ended may take to end by itself. */
  readonly killGraceMs: number;
}

export interface NodeOrder extends NodeTimes {
  readonly start: JobStart;
  /** Where its program may be: the first one that the node has is run. */
  readonly places: readonly string[];
  /** The file that takes standard output; undefined: none does. */
  readonly stdout: string | undefined;
  readonly timeoutMs: number;
}

/** The command that runs the script at `path`, or tells that the node does not see it. */
export function nodeCommand(path: string, uid: number): string[] {
  const steps = [
    `[ "$(id -u)" = ${uid} ] || exit ${refusals.otherUser}`,
    `[ -r "$0" ] || exit ${refusals.notShared}`,
    'exec /bin/sh "$0" supervise',
  ];
  return ["/bin/sh", "-c", steps.join("; "), path];
}

/** @throws WeirError `InvalidArgument` for a variable that no shell can set, or a text with a NUL in it */
export function nodeScript(order: NodeOrder): string {
  const { command, directory, environment, variables } = order.start;
  const capture = order.stdout === undefined ? "" : `>${quoted(order.stdout)}`;
  const script = `
supervise() {
  cd "\${0%/*}" && [ -w report ] || exit ${refusals.notShared}
  for tool in ${nodeTools.join(" ")}; do command -v $tool >/dev/null || exit ${refusals.noTools}; done
  # Engines run a job again whose node they have lost; the first run may still write.
  [ ! -s report ] || exit ${refusals.stale}
  for program in ${order.places.map(quoted).join(" ")} ''; do
    [ -f "$program" ] && [ -x "$program" ] && break
  done
  [ -n "$program" ] || exit ${refusals.noProgram}
  # In this order: the worker takes the lease away first, and looks then whether the job has begun.
  echo begun >>report
  [ -e lease ] && {
    setsid /bin/sh "$0" guard "$program" </dev/null | tail -c ${tailBytes} >stderr
  } 3>&1 | tail -c ${tailBytes} >stdout
  echo ended >>report
}

guard() {
  trap '' TERM
  { sleep ${order.timeoutMs / 1000}; end late; } &
  { hold_lease; end abandoned; } &
  # cat dies with the group, so that tail ends though a process that has left the group keeps a stream open.
  {
    {
      (trap - TERM; exec env -i /bin/sh "$0" run "$1" 2>&4 3>&- 4>&- ${capture})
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
  while [ -e lease ] && [ $((beat - renewed)) -le ${Math.ceil(order.silenceMs / order.beatMs)} ]; do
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
${exportsOf(Object.entries({ ...environment, ...variables }))}
  exec "$1" ${command.slice(1).map(quoted).join(" ")}
}

"$@"
`;
  // A shell would leave it out, and run something else than what was recorded and permitted.
  if (!script.includes("\0")) return script;
  throw new WeirError("InvalidArgument", "Cannot run the job: one of its texts has a NUL in it");
}
