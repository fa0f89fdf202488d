/** Options for strace(1), and a parser that turns its log into file events. */
import { resolve } from "node:path";

/** A file access by the traced program. Paths are absolute and latin1 (one character per byte). */
export type FileEvent =
  | {
      readonly kind: "read" | "write" | "remove" | "mkdir" | "enter" | "list";
      readonly path: string;
    }
  /**
   * `fail` is any failed system call. `inspect` is any other successful call on a path, such as
   * stat(2). Both are logged only when strace runs with `rerunOptions`.
   */
  | { readonly kind: "inspect" | "fail"; readonly path: string }
  | { readonly kind: "rename" | "link"; readonly from: string; readonly path: string };

const callsByKind = {
  open: ["open", "openat", "openat2"],
  read: ["execve", "execveat"],
  write: ["creat", "truncate"],
  remove: ["unlink", "unlinkat", "rmdir"],
  mkdir: ["mkdir", "mkdirat"],
  enter: ["chdir", "fchdir"],
  list: ["getdents", "getdents64"],
  rename: ["rename", "renameat", "renameat2"],
  link: ["link", "linkat"],
  fork: ["fork", "vfork", "clone", "clone3"],
};
type CallKind = keyof typeof callsByKind | "inspect" | "fail";
const kinds = new Map(
  Object.entries(callsByKind).flatMap(([kind, names]) =>
    names.map((name) => [name, kind as CallKind]),
  ),
);

/**
 * Traces children too (-f), prints descriptors with their paths (-y), and prints paths in hex (-xx)
 * so that special characters cannot confuse the parser.
 */
const commonOptions = ["-f", "-y", "-xx", "-qq", "--seccomp-bpf", "-e", "signal=none"];
/** `?` ignores system calls that this architecture lacks. */
const traced = `trace=${[...kinds.keys()].map((name) => `?${name}`).join(",")}`;

/** Options for recording a job. -z logs only successful calls, each on a single line. */
export const straceOptions: readonly string[] = [...commonOptions, "-z", "-e", traced];

/**
 * strace options for verifying a job's re-run. They log every system call that takes a path,
 * including failed ones.
 */
export const rerunOptions: readonly string[] = [
  ...commonOptions,
  ...["-e", "status=successful,failed", "-e", `${traced},%file`],
];

interface Call {
  readonly pid: string;
  readonly kind: CallKind;
  readonly args: string;
  /** The return value, followed by the path if it is a descriptor. */
  readonly result: string;
}

/**
 * Yields a log's events in order. `startsIn` is the first process's working directory. `aliases`
 * maps known symbolic links to their targets.
 */
export function* eventsOf(
  lines: readonly string[],
  startsIn: string,
  aliases: ReadonlyMap<string, string> = new Map(),
): Generator<FileEvent> {
  const calls = lines.flatMap(callOf);
  // Index all forks first. A child inherits its parent's working directory, but its calls may be
  // logged before the parent's fork returns.
  const forks = new Map(
    calls.filter(({ kind }) => kind === "fork").map((call) => [call.result, call]),
  );
  const directories = new Map<string, { path: string }>();
  const directoryOf = (pid: string): { path: string } => {
    if (!directories.has(pid)) {
      directories.set(pid, { path: startsIn });
      const fork = forks.get(pid);
      if (fork !== undefined) {
        const inherited = directoryOf(fork.pid);
        directories.set(pid, fork.args.includes("CLONE_FS") ? inherited : { ...inherited });
      }
    }
    return directories.get(pid)!;
  };
  const followed = (path: string) => {
    for (const [link, target] of aliases) {
      if (`${path}/`.startsWith(`${link}/`)) return target + path.slice(link.length);
    }
    return path;
  };
  for (const { pid, kind, args, result } of calls) {
    const directory = directoryOf(pid);
    const [path = "", second = ""] = pathsIn(kind === "open" ? result : args, directory.path).map(
      followed,
    );
    if (kind === "enter") directory.path = path;
    if (kind === "fork") directoryOf(result);
    else if (kind === "open") yield { kind: kindOfOpen(args), path };
    else if (kind === "rename" || kind === "link") yield { kind, from: path, path: second };
    else yield { kind, path };
  }
}

function callOf(line: string): Call[] {
  const [, pid = "", name = "", args = "", result = ""] =
    /^(\d+) +(\w+)\((.*)\) += (-?\d\S*)/.exec(line) ?? [];
  const kind = result.startsWith("-") ? "fail" : (kinds.get(name) ?? "inspect");
  return name === "" ? [] : [{ pid, kind, args, result }];
}

function kindOfOpen(args: string): "enter" | "read" | "write" {
  if (/O_WRONLY|O_RDWR|O_TRUNC/.test(args)) return "write";
  return args.includes("O_DIRECTORY") ? "enter" : "read";
}

/**
 * Returns the absolute paths in a system call's arguments. strace prints them in three forms: a
 * descriptor (`3</path>`), a descriptor and a name (`3</dir>, "name"`), or just `"name"`, which is
 * resolved against `directory`.
 */
function pathsIn(text: string, directory: string): string[] {
  const decoded = (hex: string) => Buffer.from(hex.replaceAll("\\x", ""), "hex").toString("latin1");
  return [...text.matchAll(/<([\\x\da-f]+)>(?:, "([^"]*)")?|"([^"]*)"/g)].map(
    ([, base = "", below, name]) => resolve(directory, decoded(base), decoded(below ?? name ?? "")),
  );
}
