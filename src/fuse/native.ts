/**
 * The fuse-native (libfuse 2) transport. Maps its path-based callbacks to `PosixOperations`.
 *
 * Limitations: times have millisecond precision, and the caller is unknown. `create` gets no open
 * flags, so it is always exclusive, which keeps lock files safe. libfuse 2 ignores a change of only
 * atime or mtime, as made by `tar -x` and `touch -m`.
 *
 * Invariants
 * 1. Every callback gets exactly one reply, after all writes to its buffer have finished.
 * 2. This process never accesses the mount, because that would deadlock.
 */
import { readdirSync, readlinkSync } from "node:fs";
import { createRequire } from "node:module";
import { hasCode, WeirError } from "../lib/errors.ts";
import { untilFree } from "../lib/os/guarded-file.ts";
import type { Logger } from "../lib/logger.ts";
import type { Activity } from "./activity.ts";
import type { FileStatus } from "../rpc/protocol/namespace.ts";
import { errnoFor } from "./failures.ts";
import { HiddenFiles } from "./hidden-files.ts";
import { nameOf, textOf } from "./names.ts";
import { type Attributes, attributesOf } from "./attributes.ts";
import type { Place, PosixOperations } from "./operations.ts";
import { ReadOrder } from "./read-order.ts";

/** A fuse-native callback. The first argument is a negative errno or the result. */
type Reply = (result: number, ...values: unknown[]) => void;
type Handler = (...values: never[]) => void;

/** Replies with a negative errno or a byte count, and returns the binding's buffer. */
type Signal = (result: number, buffer: ArrayBufferLike) => void;

interface Fuse {
  readonly ops: Readonly<Record<string, Handler>>;
  _op_getxattr: (signal: Signal, path: string, name: string, target: Buffer) => void;
  _op_listxattr: (signal: Signal, path: string, target: Buffer) => void;
  _op_fgetattr: (signal: Signal, path: string, handle: number) => void;
  mount(callback: (error: Error | null) => void): void;
  /** Entry points for the native code, indexed by operation number. */
  readonly _handlers: (
    | ((native: Buffer, operation: number, ...values: unknown[]) => void)
    | undefined
  )[];
}

type FuseClass = new (
  mountPoint: string,
  operations: Readonly<Record<string, Handler>>,
  options: Readonly<Record<string, unknown>>,
) => Fuse;

export interface NativeMountOptions {
  readonly mountPoint: string;
  readonly allowOther: boolean;
  readonly readOnly: boolean;
  readonly noExec: boolean;
  readonly source: string;
  /** Lifetime of names in the kernel, in milliseconds. */
  readonly kernelCacheMs: number;
}

/** @throws WeirError `NotSupported`, with a hint, if the binding or libfuse is missing */
function loadFuse(): FuseClass {
  try {
    return createRequire(import.meta.url)("fuse-native") as FuseClass;
  } catch (cause) {
    const { code } = cause as { code?: unknown };
    const hint =
      code === "MODULE_NOT_FOUND"
        ? "the package fuse-native is not installed; run `npm install` again, its messages say why it was left out"
        : `its library cannot be loaded (${firstLine(cause)}); on Debian: apt-get install libfuse2`;
    throw new WeirError("NotSupported", `Cannot use FUSE: ${hint}`, { cause });
  }
}

/** Mounts through libfuse, and resolves once the file system is mounted. */
export async function mountNative(
  operations: PosixOperations,
  options: NativeMountOptions,
  { activity, logger }: { readonly activity: Activity; readonly logger: Logger },
): Promise<void> {
  const FuseNative = loadFuse();
  const fuse = new FuseNative(
    options.mountPoint,
    counted(handlersOf(operations, logger), activity),
    {
      // Disable the binding's timeout, which would free a buffer that an operation is still using.
      timeout: false,
      defaultPermissions: true,
      autoCache: true,
      allowOther: options.allowOther,
      // The binding separates options with commas.
      fsname: options.source.replaceAll(",", ";"),
      // The binding accepts no other libfuse options, so they are appended to this one.
      subtype: ["weir", ...libfuseOptions(options)].join(","),
    },
  );
  repairUtimens(fuse);
  repairXattrs(fuse);
  repairFgetattr(fuse);
  await new Promise<void>((resolve, reject) => {
    fuse.mount((cause) => {
      if (cause === null) resolve();
      else {
        const message = `Cannot mount at "${options.mountPoint}": ${cause.message}`;
        reject(new WeirError("Unavailable", message, { cause }));
      }
    });
  });
}

/** Returns whether libfuse still has /dev/fuse open. It closes the device after an unmount. */
export function isConnected(): boolean {
  const open = "/proc/self/fd";
  return readdirSync(open).some((name) => {
    try {
      return readlinkSync(`${open}/${name}`) === "/dev/fuse";
    } catch {
      // Closed since the listing, like the descriptor used for the listing itself.
      return false;
    }
  });
}

function libfuseOptions({ kernelCacheMs, readOnly, noExec }: NativeMountOptions): string[] {
  return [
    // Without it every write is 4 KiB.
    "big_writes",
    "max_write=131072",
    "max_readahead=1048576",
    // libfuse ends idle threads beyond ten, and the binding leaks memory for each new thread.
    "max_background=10",
    "atomic_o_trunc",
    "use_ino",
    // An open does not refresh the file size, so a cached size would cut reads short.
    "attr_timeout=0",
    `entry_timeout=${String(kernelCacheMs / 1000)}`,
    "negative_timeout=0",
    ...(readOnly ? ["ro"] : []),
    ...(noExec ? ["noexec"] : []),
  ];
}

function handlersOf(operations: PosixOperations, logger: Logger): Record<string, Handler> {
  /** Runs an operation and replies. `toArguments` converts the result for the callback. */
  const run = <T>(
    operation: string,
    reply: Reply,
    call: () => Promise<T>,
    toArguments: (value: T) => [number, ...unknown[]] = () => [0],
  ) => {
    call().then(
      (value) => reply(...toArguments(value)),
      (thrown: unknown) => reply(errnoFor(thrown, operation, logger)),
    );
  };
  const hidden = new HiddenFiles();
  const order = new ReadOrder();
  const statusAt = (path: string): Promise<FileStatus> => {
    const names = namesOf(path);
    const inode = hidden.inodeOf(names.at(-1));
    return inode === undefined ? operations.walk(names) : operations.statusOfOpen(inode);
  };
  const placeAt = async (path: string): Promise<Place> => {
    const names = namesOf(path);
    const name = names.pop();
    if (name === undefined) {
      throw new WeirError("InvalidArgument", `Cannot change "${path}": it is the root`);
    }
    return { parent: (await operations.walk(names)).inode, name };
  };

  return {
    getattr: (path: string, reply: Reply) => {
      run(
        "stat",
        reply,
        async () => attributesOf(await statusAt(path)),
        (attributes) => [0, attributes],
      );
    },
    // Called before a read past the cached size. The path may now name another file.
    fgetattr: (_path: string, handle: number, reply: Reply) => {
      run(
        "stat",
        reply,
        async () => attributesOf(await operations.statusOfOpen(operations.opened(handle).inode)),
        (attributes) => [0, attributes],
      );
    },
    readdir: (path: string, reply: Reply) => {
      run(
        "list",
        reply,
        async () => {
          const directory = await statusAt(path);
          const own = attributesOf(directory);
          const parent = attributesOf({ ...directory, inode: directory.parent ?? directory.inode });
          return { own, parent, entries: await operations.list(directory) };
        },
        ({ own, parent, entries }) => {
          const names = [".", ".."];
          const attributes: Attributes[] = [own, parent];
          for (const entry of entries) {
            names.push(textOf(entry.name));
            attributes.push(entry.attributes);
          }
          return [0, names, attributes];
        },
      );
    },
    open: (path: string, flags: number, reply: Reply) => {
      run(
        "open",
        reply,
        async () => {
          const names = namesOf(path);
          const name = names.at(-1) ?? "";
          const inode = hidden.inodeOf(name);
          return hidden.open(name, () =>
            inode === undefined
              ? operations.openAt(names, flags).catch(retryOpenOn("NotFound"))
              : operations.open(inode, flags),
          );
        },
        (handle) => [0, handle],
      );
    },
    create: (path: string, mode: number, reply: Reply) => {
      run(
        "create",
        reply,
        async () =>
          operations.create(await placeAt(path), mode).catch(retryOpenOn("AlreadyExists")),
        (handle) => [0, handle],
      );
    },
    read: (
      path: string,
      handle: number,
      buffer: Buffer,
      length: number,
      offset: number,
      reply: Reply,
    ) => {
      run(
        "read",
        reply,
        async () => {
          try {
            return await order.read({ file: path, from: offset, to: offset + length }, () =>
              operations.read(handle, buffer.subarray(0, length), offset),
            );
          } finally {
            // libfuse frees the buffer on reply.
            await untilFree(buffer);
          }
        },
        (count) => [count],
      );
    },
    write: (
      path: string,
      handle: number,
      buffer: Buffer,
      length: number,
      offset: number,
      reply: Reply,
    ) => {
      run(
        "write",
        reply,
        async () =>
          order.write({ file: path, from: offset, to: offset + length }, () =>
            operations.write(handle, buffer.subarray(0, length), offset),
          ),
        () => [length],
      );
    },
    flush: (_path: string, handle: number, reply: Reply) => {
      run("flush", reply, async () => operations.flush(handle));
    },
    // The binding's documentation has these arguments in the wrong order.
    fsync: (_path: string, _dataOnly: number, handle: number, reply: Reply) => {
      run("sync", reply, async () => operations.sync(handle));
    },
    release: (_path: string, handle: number, reply: Reply) => {
      hidden.closed(handle);
      run("close", reply, async () => operations.release(handle));
    },
    truncate: (path: string, size: number, reply: Reply) => {
      run("truncate", reply, async () => operations.truncate((await statusAt(path)).inode, size));
    },
    ftruncate: (_path: string, handle: number, size: number, reply: Reply) => {
      run("truncate", reply, async () => operations.truncateOpen(handle, size));
    },
    mkdir: (path: string, mode: number, reply: Reply) => {
      run("create a directory", reply, async () => operations.mkdir(await placeAt(path), mode));
    },
    mknod: (path: string, mode: number, device: number, reply: Reply) => {
      run("create a node", reply, async () =>
        operations.makeNode(await placeAt(path), { mode, device }),
      );
    },
    setxattr: (
      path: string,
      name: string,
      value: Buffer,
      _position: number,
      flags: number,
      reply: Reply,
    ) => {
      // The buffer is only valid until the reply.
      const copy = Uint8Array.from(value);
      run("set an attribute", reply, async () =>
        operations.setXattr((await statusAt(path)).inode, nameOf(name), copy, flags),
      );
    },
    getxattr: (path: string, name: string, _position: number, reply: Reply) => {
      run(
        "read an attribute",
        reply,
        async () => operations.getXattr((await statusAt(path)).inode, nameOf(name)),
        (value) => [0, value],
      );
    },
    listxattr: (path: string, reply: Reply) => {
      run(
        "list attributes",
        reply,
        async () => operations.listXattrs((await statusAt(path)).inode),
        (names) => [0, Buffer.from(names.map((name) => `${name}\0`).join(""), "latin1")],
      );
    },
    removexattr: (path: string, name: string, reply: Reply) => {
      run("remove an attribute", reply, async () =>
        operations.removeXattr((await statusAt(path)).inode, nameOf(name)),
      );
    },
    unlink: (path: string, reply: Reply) => {
      run("unlink", reply, async () => {
        if (!hidden.forget(namesOf(path).at(-1) ?? ""))
          await operations.unlink(await placeAt(path));
      });
    },
    rmdir: (path: string, reply: Reply) => {
      run("remove a directory", reply, async () => {
        if (!hidden.isEmpty) hidden.requireNoneIn((await statusAt(path)).inode);
        await operations.rmdir(await placeAt(path));
      });
    },
    rename: (from: string, to: string, reply: Reply) => {
      run("rename", reply, async () => {
        const [source, target] = await Promise.all([placeAt(from), placeAt(to)]);
        if (hidden.isHiding(target.name)) {
          const { inode } = await operations.lookup(source);
          if (operations.isOpen(inode)) {
            await operations.unlink(source);
            hidden.hide(target, inode);
            return;
          }
        }
        const replaced = hidden.isEmpty ? undefined : await found(operations.lookup(target));
        if (replaced !== undefined) hidden.requireNoneIn(replaced.inode);
        await operations.rename(source, target);
      });
    },
    link: (existing: string, path: string, reply: Reply) => {
      run("link", reply, async () => {
        const [status, place] = await Promise.all([statusAt(existing), placeAt(path)]);
        await operations.link(status.inode, place);
      });
    },
    symlink: (target: string, path: string, reply: Reply) => {
      run("link", reply, async () => operations.symlink(await placeAt(path), nameOf(target)));
    },
    readlink: (path: string, reply: Reply) => {
      run(
        "read a link",
        reply,
        async () => textOf(operations.readlink(await statusAt(path))),
        (target) => [0, target],
      );
    },
    chmod: (path: string, mode: number, reply: Reply) => {
      run("chmod", reply, async () => operations.chmod((await statusAt(path)).inode, mode));
    },
    chown: (path: string, uid: number, gid: number, reply: Reply) => {
      run("chown", reply, async () => operations.chown((await statusAt(path)).inode, uid, gid));
    },
    utimens: (path: string, atimeMs: number, mtimeMs: number, reply: Reply) => {
      run("set times", reply, async () =>
        operations.utimens((await statusAt(path)).inode, atimeMs, mtimeMs),
      );
    },
    access: (path: string, mode: number, reply: Reply) => {
      run("access", reply, async () => {
        await statusAt(path);
        operations.checkAccess(mode);
      });
    },
    statfs: (path: string, reply: Reply) => {
      run(
        "stat the file system",
        reply,
        async () => operations.statFs((await statusAt(path)).inode),
        ({ blockBytes, blocks, freeBlocks, inodes, freeInodes }) => [
          0,
          {
            bsize: blockBytes,
            frsize: blockBytes,
            blocks,
            bfree: freeBlocks,
            bavail: freeBlocks,
            files: inodes,
            ffree: freeInodes,
            favail: freeInodes,
            namemax: 255,
          },
        ],
      );
    },
  };
}

/** Wraps the handlers so that each reply is recorded in `activity`. */
function counted(handlers: Record<string, Handler>, activity: Activity): Record<string, Handler> {
  const countedOne = ([name, handler]: [string, Handler]) => {
    const call = handler as (...values: unknown[]) => void;
    const counting = (...values: unknown[]) => {
      const reply = values.pop() as Reply;
      const startedMs = activity.nowMs();
      call(...values, (result: number, ...more: unknown[]) => {
        const [errno, size] = [Math.min(result, 0), Math.max(result, 0)];
        activity.done(name, { startedMs, errno, size }, () => ({}));
        reply(result, ...more);
      });
    };
    return [name, counting] as const;
  };
  return Object.fromEntries(Object.entries(handlers).map(countedOne));
}

/** Converts `NotFound` from a lookup to undefined. */
function found(looking: Promise<FileStatus>): Promise<FileStatus | undefined> {
  return looking.catch((error: unknown) => {
    if (hasCode(error, "NotFound")) return undefined;
    throw error;
  });
}

function namesOf(path: string): string[] {
  return path
    .split("/")
    .filter((name) => name !== "")
    .map(nameOf);
}

/** The binding's opcode for utimens, and the time offsets in its thread-local record (LP64). */
const utimensOperation = 12;
const recordOffsets = { atime: 104, mtime: 112 };

/**
 * Works around fuse-native 2.2.6 passing atime twice. Reads mtime from the native record, after
 * checking the layout by comparing atime.
 */
function repairUtimens(fuse: Fuse): void {
  const original = fuse._handlers[utimensOperation];
  if (original === undefined) return;
  fuse._handlers[utimensOperation] = (native, operation, ...values) => {
    const [path, atimeLow, atimeHigh] = values as [string, number, number];
    const atime = BigInt(atimeHigh) * 2n ** 32n + BigInt(atimeLow);
    if (
      native.length >= recordOffsets.mtime + 8 &&
      native.readBigUInt64LE(recordOffsets.atime) === atime
    ) {
      const low = native.readUInt32LE(recordOffsets.mtime);
      const high = native.readUInt32LE(recordOffsets.mtime + 4);
      original.call(
        fuse,
        native,
        operation,
        path,
        atimeLow,
        atimeHigh,
        low,
        high,
        ...values.slice(5),
      );
    } else {
      original.call(fuse, native, operation, ...values);
    }
  };
}

/** Works around fuse-native 2.2.6 calling `getattr`, without the handle, for `fgetattr`. */
function repairFgetattr(fuse: Fuse): void {
  const original = fuse._op_fgetattr;
  const fgetattr = fuse.ops.fgetattr as (path: string, handle: number, reply: Reply) => void;
  fuse._op_fgetattr = (signal, path, handle) => {
    const getattr = (_path: string, reply: Reply) => fgetattr(path, handle, reply);
    original.call({ ops: { fgetattr, getattr } }, signal, path, handle);
  };
}

/**
 * Replaces the xattr handlers of fuse-native 2.2.6, which make libfuse read past a short buffer and
 * encode names as text. These return bytes, ERANGE for a short buffer, and the required size for an
 * empty one.
 */
function repairXattrs(fuse: Fuse): void {
  const respond = (signal: Signal, target: Buffer) => (result: number, value?: Uint8Array) => {
    if (value === undefined) signal(result, target.buffer);
    else if (target.length === 0) signal(value.length, target.buffer);
    else if (value.length > target.length) signal(notEnoughSpace, target.buffer);
    else {
      target.set(value);
      signal(value.length, target.buffer);
    }
  };
  fuse._op_getxattr = (signal, path, name, target) => {
    const getxattr = fuse.ops["getxattr"] as (...values: unknown[]) => void;
    getxattr(path, name, 0, respond(signal, target));
  };
  fuse._op_listxattr = (signal, path, target) => {
    const listxattr = fuse.ops["listxattr"] as (...values: unknown[]) => void;
    listxattr(path, respond(signal, target));
  };
}

/** ERANGE. */
const notEnoughSpace = -34;

function firstLine(thrown: unknown): string {
  return (thrown instanceof Error ? thrown.message : String(thrown)).split("\n")[0]!;
}

/**
 * `create` does not get O_EXCL, O_APPEND or O_TRUNC, and `open` does not get O_CREAT. If the name
 * has appeared or gone since the lookup, ESTALE makes the kernel look again and apply these flags.
 */
function retryOpenOn(code: "AlreadyExists" | "NotFound"): (error: unknown) => never {
  return (error) => {
    throw hasCode(error, code) ? new WeirError("Stale", error.message) : error;
  };
}
