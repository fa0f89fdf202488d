/**
 * How jobs are kept to themselves: which programs they may name, as whom they run, and what they see of the machine. Pure: a job
 * and what the worker is to do become the command line and the environment of a process.
 *
 * Invariants
 * 1. What runs with the rights of the worker gets no variable that a job names, for its loader and its shell would obey some of them:
 *    the job's own are set when its user has taken over.
 * 2. No path or text of a job is part of a script; scripts get them as arguments.
 */
import { WeirError } from "../lib/errors.ts";
import { compileGlob } from "../lib/glob.ts";
import type { ProcessStart } from "./job-process.ts";
import type { MountTree } from "./mount-tree.ts";

export interface JobUser {
  readonly uid: number;
  readonly gid: number;
}

/** What jobs see of the machine beside their own files. */
export interface JobView {
  /** Directories, which they cannot change. */
  readonly paths: readonly string[];
  readonly network: boolean;
}

export interface Confinement {
  /** Patterns of the programs that jobs may name, as absolute paths; undefined: any. */
  readonly programs?: readonly string[] | undefined;
  /** Undefined: jobs run as the worker does, and may do all that it may. */
  readonly user?: JobUser | undefined;
  /** Undefined: they see all that their user may see. Only for jobs with a user of their own: others could undo it. */
  readonly view?: JobView | undefined;
  /** The worker is not root: it can mount only in a user namespace, in which the job seems to be root. */
  readonly isUnprivileged?: boolean;
}

export interface FoundProgram {
  readonly path: string;
  /** Where links lead from there. */
  readonly realPath: string;
  /** It is one of the job's own files. */
  readonly isInput?: boolean;
}

/** A job as it would be started were it not confined, with what Weir itself tells it in variables. */
export interface JobStart extends ProcessStart {
  readonly variables: Readonly<Record<string, string>>;
  readonly mount?: MountTree | undefined;
}

/** By these any program runs what other files have in them, before its own. */
const loaderVariable = /^(LD_.*|GCONV_PATH)$/;

/**
 * `environment` is what the job itself names.
 * @throws WeirError `NotPermitted` for a program that jobs here may not name or would not see, and for one of the list that would run
 * something else by a variable of the job
 */
export function needPermitted(
  { path, realPath, isInput = false }: FoundProgram,
  { programs, view }: Confinement,
  environment: JobStart["environment"] = {},
): void {
  if (programs !== undefined && !isListed(path, programs) && !isListed(realPath, programs)) {
    throw new WeirError(
      "NotPermitted",
      `Cannot run "${path}": jobs of this worker may run ${programs.join(", ")} alone (worker.jobPrograms)`,
    );
  }
  const loader = Object.keys(environment).find((name) => loaderVariable.test(name));
  if (programs !== undefined && loader !== undefined) {
    throw new WeirError(
      "NotPermitted",
      `Cannot run "${path}": its variable "${loader}" could have it run something else, and jobs of this worker may run ${programs.join(", ")} alone (worker.jobPrograms)`,
    );
  }
  const isSeen = view?.paths.some((each) => realPath.startsWith(`${each.replace(/\/+$/, "")}/`));
  if (isSeen === false && !isInput) {
    throw new WeirError(
      "NotPermitted",
      `Cannot run "${path}": jobs of this worker do not see "${realPath}", wanted its directory in worker.jobPaths`,
    );
  }
}

/** Whether an absolute path fits one of the patterns of `programs`. */
export function isListed(path: string, programs: readonly string[]): boolean {
  return programs.some((each) => compileGlob(each.slice(1), { isOfPaths: true })(path.slice(1)));
}

/** Where the worker looks for what it takes to confine a job. */
const systemPath = "/usr/sbin:/usr/bin:/sbin:/bin";

/** Where /etc/resolv.conf leads on machines with systemd-resolved. */
const resolverPath = "/run/systemd/resolve";

/** A worker that is killed ends nobody: in a view all of the job goes with its first process, else that one alone. */
const endWithParent = "--pdeathsig=KILL";

/** The process that runs a job as the confinement says; `root` is the directory of its attempt. */
export function confined(
  { command, directory, environment, variables, mount }: JobStart,
  root: string,
  { user, view, isUnprivileged = false }: Confinement,
): ProcessStart {
  if (user === undefined && mount === undefined) {
    return { command, directory, environment: { ...environment, ...variables } };
  }
  const begin = ["/bin/sh", "-c", beginJob, directory, ...command] as const;
  const run = user === undefined ? begin : asUser(begin, user);
  const own = Object.entries(environment).filter(([name]) => !(name in variables));
  return {
    command:
      user === undefined || view === undefined
        ? withMount(run, mount, isUnprivileged)
        : inView(run, { root, mount }, view),
    directory: "/",
    environment: { ...variables, PATH: systemPath, [exportsName]: exportsOf(own) },
  };
}

function asUser(command: readonly string[], { uid, gid }: JobUser): ProcessStart["command"] {
  return [
    "setpriv",
    ...[`--reuid=${uid}`, `--regid=${gid}`, "--clear-groups"],
    ...["--inh-caps=-all", "--no-new-privs", endWithParent, "--", ...command],
  ];
}

function withMount(
  command: ProcessStart["command"],
  mount: MountTree | undefined,
  isUnprivileged: boolean,
): ProcessStart["command"] {
  if (mount === undefined) return command;
  return [
    "unshare",
    ...[...(isUnprivileged ? ["--map-root-user"] : []), "--mount", "--propagation=private", "--"],
    ...["/bin/sh", "-c", showTree, mount.tree, mount.point, ...command],
  ];
}

function inView(
  command: readonly string[],
  { root, mount }: { readonly root: string; readonly mount: MountTree | undefined },
  view: JobView,
): ProcessStart["command"] {
  const paths = view.network ? [...view.paths, resolverPath] : view.paths;
  const shown = [mount?.tree ?? "", mount?.point ?? "", ...paths];
  const narrowed = ["/bin/sh", "-c", narrowView, root, ...shown, "--", ...command];
  return inNamespaces(narrowed, view);
}

function inNamespaces(command: readonly string[], { network }: JobView): ProcessStart["command"] {
  return [
    "setpriv",
    ...[endWithParent, "--", "unshare"],
    ...["--mount", "--pid", "--ipc", ...(network ? [] : ["--net"])],
    ...["--fork", "--kill-child", "--propagation=private", "--"],
    ...command,
  ];
}

/** What ends well wherever the machine gives the worker namespaces, whatever jobs are to see in them. */
export function namespaceTrial(view: JobView): ProcessStart {
  const command = inNamespaces(["mount", "-t", "proc", "weir", "/proc"], view);
  return { command, directory: "/", environment: { PATH: systemPath } };
}

/** The same as a member of a control group from its beginning on. */
export function inGroup({ command, ...start }: ProcessStart, group: string): ProcessStart {
  return { ...start, command: ["/bin/sh", "-c", joinGroup, group, ...command] };
}

const exportsName = "WEIR_JOB_VARIABLES";

/** Runs as the job's user. `$0`: where the job starts; `$@`: its command. */
const beginJob = `cd "$0" && eval "$${exportsName}" && unset ${exportsName} && exec "$@"`;

/**
 * Runs in a mount namespace of its own. `$0`: the tree; `$1`: where it is to be seen; then what runs there. A mount that is there may be
 * dead, or let nobody else look at it: it can be covered all the same.
 */
const showTree =
  'mkdir -p "$1" 2>/dev/null; mount --no-canonicalize --bind "$0" "$1" && shift && exec "$@"';

/** `$0`: the group; `$@`: what is to run in it. */
const joinGroup = 'echo 0 > "$0/cgroup.procs" && exec "$@"';

/**
 * Runs as root in a mount and pid namespace of its own. `$0`: the directory of the attempt; `$1`, `$2`: a tree and its mount point, or
 * empty; then what else is to be seen, `--`, and what runs there. The shell stays as the first process of the namespace:
 * that one gets no signal which it does not handle.
 */
const narrowView = `
set -e
umask 022
trap 'echo "weir: the job could not be given a view of its own" >&2' EXIT
new="$0/view" tree=$1 point=$2
shift 2
mkdir -p "$new"
mount -t tmpfs -o mode=755 weir "$new"
while [ "$1" != -- ]; do
  if [ -L "$1" ]; then
    [ -d "$new\${1%/*}" ] || mkdir -p "$new\${1%/*}"
    cp -P "$1" "$new$1"
  elif [ -d "$1" ]; then
    mkdir -p "$new$1"
    mount -o bind,ro "$1" "$new$1"
  fi
  shift
done
shift
mkdir -p "$new/proc" "$new/dev/shm" "$new$0"
chmod 1777 "$new/dev/shm"
mount -t proc weir "$new/proc"
(cd /dev && cp -a null zero full random urandom fd stdin stdout stderr "$new/dev")
mount --bind "$0" "$new$0"
if [ -n "$tree" ]; then
  mkdir -p "$new$point"
  mount --bind "$tree" "$new$point"
fi
[ -e "$new/tmp" ] || ln -s "$0/work" "$new/tmp"
trap - EXIT
chroot "$new" "$@" || exit $?
`;

/** One word of a shell, in which nothing has a meaning. */
export function quoted(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/**
 * Lines of a shell that set the variables.
 * @throws WeirError `InvalidArgument` for a name that no shell can set
 */
export function exportsOf(variables: readonly (readonly [name: string, value: string])[]): string {
  return variables
    .map(([name, value]) => {
      if (/^[A-Za-z_][A-Za-z0-9_]*$/.test(name)) {
        return `export ${name}=${quoted(value)}`;
      }
      throw new WeirError(
        "InvalidArgument",
        `Cannot run the job: its variable "${name}" has no name that a shell can set, wanted letters, digits and _`,
      );
    })
    .join("\n");
}
