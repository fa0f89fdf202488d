/** What strace(1) is asked for, and what its lines say that processes did with paths. */
import { resolve } from "node:path";

/** Paths are absolute, one character per byte. */
export type FileEvent =
  | {
      readonly kind: "read" | "write" | "remove" | "mkdir" | "enter" | "list";
      readonly path: string;
    }
  /** Only with `rerunOptions`: any other call on a path, and any call that failed. */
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
 * Traces children too (-f), prints descriptors with their paths (-y), and all bytes of paths in hex
 * so that no name looks like anything else (-xx).
 */
const commonOptions = ["-f", "-y", "-xx", "-qq", "--seccomp-bpf", "-e", "signal=none"];
/** `?`: not every processor has every call. */
const traced = `trace=${[...kinds.keys()].map((name) => `?${name}`).join(",")}`;

/** For recording a job. A filter on the status (-z: successful) prints each call in one line. */
export const straceOptions: readonly string[] = [...commonOptions, "-z", "-e", traced];

/** For verifying a re-run: every call that takes a path, whether it succeeds or fails. */
export const rerunOptions: readonly string[] = [
  ...commonOptions,
  ...["-e", "status=successful,failed", "-e", `${traced},%file`],
];

interface Call {
  readonly pid: string;
  readonly kind: CallKind;
  readonly args: string;
  /** A number, and for a descriptor its path. */
  readonly result: string;
}

/** The events of a log, in its order. `startsIn` is where the first process began. */
export function* eventsOf(lines: readonly string[], startsIn: string): Generator<FileEvent> {
  const calls = lines.flatMap(callOf);
  // A child may be heard of before the call that made it has returned.
  const births = new Map(
    calls.filter(({ kind }) => kind === "fork").map((call) => [call.result, call]),
  );
  const directories = new Map<string, { path: string }>();
  const directoryOf = (pid: string): { path: string } => {
    if (!directories.has(pid)) {
      directories.set(pid, { path: startsIn });
      const birth = births.get(pid);
      if (birth !== undefined) {
        const inherited = directoryOf(birth.pid);
        directories.set(pid, birth.args.includes("CLONE_FS") ? inherited : { ...inherited });
      }
    }
    return directories.get(pid)!;
  };
  for (const { pid, kind, args, result } of calls) {
    const directory = directoryOf(pid);
    const [path = "", second = ""] = pathsIn(kind === "open" ? result : args, directory.path);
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

/** Of `3<directory>, "name"`, of `3<path>`, and of `"name"`, which begins in `directory`. */
function pathsIn(text: string, directory: string): string[] {
  const decoded = (hex: string) => Buffer.from(hex.replaceAll("\\x", ""), "hex").toString("latin1");
  return [...text.matchAll(/<([\\x\da-f]+)>(?:, "([^"]*)")?|"([^"]*)"/g)].map(
    ([, base = "", below, name]) => resolve(directory, decoded(base), decoded(below ?? name ?? "")),
  );
}
