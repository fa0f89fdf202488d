/**
 * Builds the command line that sandboxes a job: its allowed programs, user and visible files. Pure.
 *
 * It uses unshare, chroot and setpriv. A container runtime would add a privileged daemon, and many
 * systems forbid user namespaces.
 *
 * Invariants
 * 1. A job's environment variables are set only after switching to its user, because they could
 *    control the loader or shell of a privileged process.
 * 2. A job's paths and strings are passed to scripts as arguments, never interpolated.
 */
import { WeirError } from "../../lib/errors.ts";
import { compileGlob } from "../../lib/glob.ts";
import type { ProcessStart } from "../job-process.ts";
import { type MountTree, pathBelow } from "./mount-tree.ts";
import type { JobUser } from "../runner.ts";
import { sandboxTmp } from "../temporary-directory.ts";

/** Host resources that jobs can access in addition to their own files. */
export interface JobView {
  /** Directories that are mounted read-only, with the mounts below them. */
  readonly paths: readonly string[];
  /** Files and directories that appear empty even if they are below `paths`. */
  readonly hidden?: readonly string[];
  /** Python environments, mounted read-only if the job's user owns them and can reach them. */
  readonly environments?: readonly string[];
  readonly network: boolean;
}

export interface Confinement {
  /** Glob patterns for the absolute paths of allowed programs. Default: any program. */
  readonly programs?: readonly string[] | undefined;
  /** By default, jobs run with the worker's user and privileges. */
  readonly user?: JobUser | undefined;
  /** Restricts visible files. Requires `user`, since a privileged job could escape. */
  readonly view?: JobView | undefined;
  /**
   * Set if the worker is not root. Bind mounts then need a user namespace, in which the job appears
   * to run as root.
   */
  readonly isUnprivileged?: boolean;
}

export interface FoundProgram {
  readonly path: string;
  /** `path` with symlinks resolved. */
  readonly realPath: string;
  /** Whether the program is one of the job's inputs. */
  readonly isInput?: boolean;
}

/** A job's command before sandboxing. `variables` are the environment variables added by Weir. */
export interface JobStart extends ProcessStart {
  readonly variables: Readonly<Record<string, string>>;
  readonly mount?: MountTree | undefined;
  /** The device nodes of the job's GPUs and of their driver. */
  readonly devices?: readonly string[];
}

/** Variables that make any program load additional code. */
const loaderVariable = /^(LD_.*|GCONV_PATH)$/;

/**
 * Checks that a job may run a program. `environment` holds the job's own variables.
 * @throws WeirError `NotPermitted` if the program is not allowed or not visible, or if a loader
 *   variable could bypass the allow list
 */
export function requirePermittedProgram(
  { path, realPath, isInput = false }: FoundProgram,
  { programs, view }: Confinement,
  environment: JobStart["environment"] = {},
): void {
  if (programs !== undefined && !isListed(path, programs) && !isListed(realPath, programs)) {
    throw new WeirError(
      "NotPermitted",
      `Cannot run "${path}": jobs of this worker may run only ${programs.join(", ")} (worker.jobPrograms)`,
    );
  }
  const loader = Object.keys(environment).find((name) => loaderVariable.test(name));
  if (programs !== undefined && loader !== undefined) {
    throw new WeirError(
      "NotPermitted",
      `Cannot run "${path}": its variable "${loader}" could load other code, and jobs of this worker may run only ${programs.join(", ")} (worker.jobPrograms)`,
    );
  }
  if (view !== undefined && !isInput && !isInView(realPath, view)) {
    throw new WeirError(
      "NotPermitted",
      `Cannot run "${path}": jobs of this worker do not see "${realPath}"; add its directory to worker.jobPaths`,
    );
  }
}

/** Returns whether sandboxed jobs can see a host path. Does not resolve symbolic links. */
export function isInView(
  path: string,
  { paths, environments = [], hidden = [] }: JobView,
): boolean {
  const contains = (directory: string) => pathBelow(directory, path) !== undefined;
  return [...paths, ...environments].some(contains) && !hidden.some(contains);
}

/** Returns whether an absolute path matches one of the patterns. */
export function isListed(path: string, programs: readonly string[]): boolean {
  return programs.some((each) => compileGlob(each.slice(1), { isOfPaths: true })(path.slice(1)));
}

/** PATH for the sandboxing tools. */
export const systemPath = "/usr/sbin:/usr/bin:/sbin:/bin";

/** Target directory of the /etc/resolv.conf symlink under systemd-resolved. */
const resolverPath = "/run/systemd/resolve";

/**
 * Kills the job's first process if the worker dies, and with it the job's PID namespace, if any.
 */
const endWithParent = "--pdeathsig=KILL";

/**
 * Wraps a job's command in its sandbox. `root` is the scratch directory for this run of the job.
 */
export function confined(
  { command, directory, environment, variables, mount, devices = [] }: JobStart,
  root: string,
  { user, view, isUnprivileged = false }: Confinement,
): ProcessStart {
  const begin = ["/bin/sh", "-c", beginJob, directory, ...command] as const;
  const run = user === undefined ? begin : asUser(begin, user);
  const own = Object.entries(environment).filter(([name]) => !(name in variables));
  return {
    command:
      user === undefined || view === undefined
        ? withMount(run, mount, isUnprivileged)
        : inView(run, { root, mount, user, devices }, view),
    directory: "/",
    environment: { ...variables, PATH: systemPath, [exportsName]: exportsOf(own) },
  };
}

/** Wraps a command so that it runs with only the privileges of a user. */
export function asUser(
  command: readonly string[],
  { uid, gid, groups = [] }: JobUser,
): ProcessStart["command"] {
  const setGroups = groups.length === 0 ? "--clear-groups" : `--groups=${groups.join(",")}`;
  return [
    "setpriv",
    ...[`--reuid=${uid}`, `--regid=${gid}`, setGroups],
    ...["--inh-caps=-all", "--no-new-privs", endWithParent, "--", ...command],
  ];
}

/** Wraps a command so that it sees `mount`, in a mount namespace of its own. */
export function withMount(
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
  {
    root,
    mount,
    user,
    devices,
  }: { root: string; mount: MountTree | undefined; user: JobUser; devices: readonly string[] },
  view: JobView,
): ProcessStart["command"] {
  // CUDA reads the state of its driver and the PCI topology from /sys.
  const paths = [
    ...view.paths,
    ...(view.network ? [resolverPath] : []),
    ...(devices.length > 0 ? ["/sys"] : []),
  ];
  const hidden = [...(view.hidden ?? []), ...(devices.length > 0 ? ["/sys/fs/cgroup"] : [])];
  const shown = [mount?.tree ?? "", mount?.point ?? "", ...paths, "--", ...hidden];
  const owned = [String(user.uid), asUser([], user).join(" "), ...(view.environments ?? [])];
  const lists = [shown, owned, devices].flatMap((list) => [...list, "--"]);
  const narrowed = ["/bin/sh", "-c", narrowView, root, ...lists, ...command];
  return inNamespaces(narrowed, view);
}

function inNamespaces(command: readonly string[], { network }: JobView): ProcessStart["command"] {
  return [
    "setpriv",
    ...[endWithParent, "--", "unshare"],
    ...["--mount", "--pid", "--ipc", ...(network ? [] : ["--net"])],
    ...["--fork", "--kill-child", "--propagation=private", "--"],
    ...(network ? [] : ["/bin/sh", "-c", startLoopback, "-"]),
    ...command,
  ];
}

/** Wraps a command so that it joins a cgroup before it starts. */
export function inGroup({ command, ...start }: ProcessStart, group: string): ProcessStart {
  return { ...start, command: ["/bin/sh", "-c", joinGroup, group, ...command] };
}

const exportsName = "WEIR_JOB_VARIABLES";

/**
 * Shell script that runs as the job's user. It enters the directory `$0`, sets the job's
 * environment variables and executes the command `$@`. The umask is fixed, because outputs keep
 * their modes.
 */
const beginJob = `umask 022 && cd "$0" && eval "$${exportsName}" && unset ${exportsName} && exec "$@"`;

/**
 * Bind-mounts the tree `$0` at `$1` in a private mount namespace, then runs the remaining
 * arguments. Works even if a dead or inaccessible mount is at `$1`.
 */
const showTree =
  'mkdir -p "$1" 2>/dev/null; mount --no-canonicalize --rbind "$0" "$1" && shift && exec "$@"';

/**
 * Shell script that brings up the loopback interface of a new network namespace, and executes `$@`.
 * The processes of one job meet there: NCCL does not start without it, even on one GPU. A new sysfs
 * shows that namespace's interfaces, so the host needs no ip(8). 9 is IFF_UP | IFF_LOOPBACK.
 */
const startLoopback = `
if mount -t sysfs weir /sys; then echo 9 >/sys/class/net/lo/flags; umount /sys; fi 2>/dev/null
exec "$@"`;

/** Shell script that moves itself into the cgroup `$0` and then executes the command `$@`. */
const joinGroup = 'echo 0 > "$0/cgroup.procs" && exec "$@"';

/**
 * Builds the chroot, as root in new mount and PID namespaces. Arguments: the attempt's directory
 * (`$0`), a tree and its mount point (or empty strings), visible paths, `--`, hidden paths, `--`,
 * the job's uid, a command prefix that switches to it, Python environments, `--`, device nodes,
 * `--` and the command. A device's copy is open to all, because only the job can reach it.
 * The shell remains as PID 1, because a job with that PID would ignore unhandled signals.
 *
 * A recursive bind mount makes only its top read-only, and `ro=recursive` needs util-linux 2.39 and
 * Linux 5.12. `protect` therefore remounts each writable mount below a directory. That may fail only
 * for a mount that another one covers. The view is unbindable, so that it never contains itself.
 *
 * An environment is checked and mounted as ".", because its owner could replace its path with a
 * link at any moment. It is mounted last, so that root never follows a link inside it.
 *
 * A job could use all keys in an inherited session keyring, whatever its uid, so it gets a new one
 * wherever keyrings work. Descriptor 9 keeps keyctl's notice out of the job's standard error.
 */
const narrowView = `
set -e
umask 022
trap 'echo "weir: cannot set up the sandbox of the job" >&2' EXIT
keyctl --version >/dev/null
protect() {
  sed -En 's/\\\\/&0/g; s,^([^ ]+ ){4}([^ ]*/view/[^ ]*) rw.*,\\2,p' /proc/self/mountinfo |
  while read -r path; do
    case $path in *\\\\*) path=$(printf %b. "$path"); path=\${path%.} ;; esac
    case $path in "$1"/*)
      problem=$(mount --no-canonicalize -i -o remount,bind,ro "$path" 2>&1) ||
        ! mountpoint -q "$path" || { echo "$problem" >&2; exit 1; } ;;
    esac
  done
}
mkdir -p "$0/view"
cd -P "$0/view"
new=$PWD tree=$1 point=$2
shift 2
mount -t tmpfs -o mode=755 --make-unbindable weir "$new"
while [ "$1" != -- ]; do
  if [ -L "$1" ]; then
    [ -d "$new\${1%/*}" ] || mkdir -p "$new\${1%/*}"
    cp -P "$1" "$new$1"
  elif [ -d "$1" ]; then
    mkdir -p "$new$1"
    mount -o rbind,ro "$1" "$new$1"
  fi
  shift
done
shift
protect "$new"
while [ "$1" != -- ]; do
  mount --no-canonicalize -t tmpfs -o mode=755 weir "$new$1" 2>/dev/null ||
    [ ! -e "$new$1" ] || mount --bind /dev/null "$new$1"
  shift
done
uid=$2 as_user=$3
shift 3
mkdir -p "$new/proc" "$new/dev/shm" "$new$0"
chmod 1777 "$new/dev/shm"
mount -t proc -o hidepid=2 weir "$new/proc"
(cd /dev && cp -a null zero full random urandom fd stdin stdout stderr "$new/dev")
mount --bind "$0" "$new$0"
[ ! -d "$0/tree" ] || mount --rbind "$0/tree" "$new$0/tree"
if [ -n "$tree" ]; then
  mkdir -p "$new$point"
  mount --rbind "$tree" "$new$point"
fi
while [ "$1" != -- ]; do
  if cd -P "$1" && [ "$PWD" = "$1" ] && [ "$(stat -c %u .)" = "$uid" ] &&
    $as_user test "$1" -ef . && ls -d pyvenv.cfg conda-meta lib/python3*/os.py 2>/dev/null | grep -q .
  then
    mkdir -p "$new$1"
    mount --no-canonicalize -o rbind,ro . "$new$1"
    protect "$new$1"
  else
    echo "weir: $1 is not a Python environment of user $uid, or its path has a symbolic link" >&2
    exit 1
  fi
  shift
done
shift
while [ "$1" != -- ]; do
  case $1 in /dev/*) node=$new$1 ;; *) node=$new/dev/\${1##*/} ;; esac
  if [ -e "$1" ]; then
    mkdir -p "\${node%/*}"
    cp -RL --remove-destination "$1" "$node"
    chmod 666 "$node"
  fi
  shift
done
shift
ln -s "$0/work" "$new${sandboxTmp}"
[ -e "$new/tmp" ] || ln -s "$0/work" "$new/tmp"
trap - EXIT
set -- chroot "$new" "$@"
if keyctl session - true >/dev/null 2>&1 || keyctl rdescribe @s >/dev/null 2>&1; then
  keyctl session - /bin/sh -c 'exec "$@" 2>&9 9>&-' - "$@" 9>&2 2>/dev/null || exit $?
else
  "$@" || exit $?
fi
`;

/** Quotes a string as one literal shell word. */
export function quoted(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

/**
 * Returns shell `export` lines for the variables.
 * @throws WeirError `InvalidArgument` for an invalid variable name
 */
export function exportsOf(variables: readonly (readonly [name: string, value: string])[]): string {
  return variables
    .map(([name, value]) => {
      if (/^[A-Za-z_][A-Za-z0-9_]*$/.test(name)) {
        return `export ${name}=${quoted(value)}`;
      }
      throw new WeirError(
        "InvalidArgument",
        `Cannot run the job: its variable "${name}" has an invalid name, expected letters, digits and _`,
      );
    })
    .join("\n");
}
