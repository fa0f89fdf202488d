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
import { createRequire } from "node:module";
import { hasCode, WeirError, undefinedOn } from "../../lib/errors.ts";
import { untilFree } from "../../lib/os/guarded-file.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Activity } from "../activity.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { errnoFor } from "../failures.ts";
import { HiddenFiles } from "./hidden-files.ts";
import { nameOf, textOf } from "./names.ts";
import { attributesOf } from "../attributes.ts";
import type { PosixOperations } from "../operations.ts";
import { ReadOrder } from "../read-order.ts";
import type { ParentAndName } from "../../client/path-names.ts";
import type { Config } from "../../lib/config/config.ts";

/** A fuse-native callback. The first argument is a negative errno or the result. */
type Reply = (result: number, ...values: unknown[]) => void;
/**
 * The handler of one FUSE operation. If it resolves to an array, the elements are passed to the
 * fuse-native callback. Any other result is reported as success.
 */
type PathOperation = (...values: never[]) => Promise<unknown>;
type Handler = (...values: never[]) => void;

/**
 * A fuse-native callback that completes a request. It takes a negative errno or a byte count, and
 * the buffer that came with the request.
 */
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

type NativeMountOptions = Omit<Config["fuse"], "transport"> & { readonly flags: readonly string[] };

/** @throws WeirError `NotSupported`, with a hint, if the binding or libfuse is missing */
function loadFuse(): FuseClass {
  try {
    return createRequire(import.meta.url)("fuse-native") as FuseClass;
  } catch (cause) {
    throw new WeirError("NotSupported", `Cannot use FUSE: ${loadProblem(cause)}`, { cause });
  }
}

function loadProblem(cause: unknown): string {
  const { code } = cause as { code?: unknown };
  if (process.arch !== "x64" && code !== "ERR_DLOPEN_FAILED") {
    return `the package fuse-native has no binary for ${process.arch}; use the kernel transport, or compile it in a clone of Weir: npm ci --ignore-scripts && sh scripts/setup.sh`;
  }
  return code === "MODULE_NOT_FOUND"
    ? "the package fuse-native is not installed; run `npm install` again and check its output for the cause"
    : `its library cannot be loaded (${firstLine(cause)}); on Debian: apt-get install libfuse2`;
}

/** Mounts through libfuse, and resolves once the file system is mounted. */
export async function mountNative(
  operations: PosixOperations,
  options: NativeMountOptions,
  { activity, logger }: { readonly activity: Activity; readonly logger: Logger },
): Promise<void> {
  const FuseNative = loadFuse();
  const handlers: Record<string, Handler> = {};
  for (const [name, operation] of Object.entries(pathOperationsOf(operations))) {
    handlers[name] = (...values) => {
      const reply = (values as unknown[]).pop() as Reply;
      const startedMs = activity.nowMs();
      const finish: Reply = (result, ...more) => {
        const [errno, size] = [Math.min(result, 0), Math.max(result, 0)];
        activity.done(name, { startedMs, errno, size }, () => ({}));
        reply(result, ...more);
      };
      operation(...values).then(
        (result) => (Array.isArray(result) ? finish(...(result as Parameters<Reply>)) : finish(0)),
        (thrown: unknown) => finish(errnoFor(thrown, name, logger)),
      );
    };
  }
  const fuse = new FuseNative(options.mountPoint, handlers, {
    // Disable the binding's timeout, which would free a buffer that an operation is still using.
    timeout: false,
    defaultPermissions: true,
    autoCache: true,
    allowOther: options.allowOther,
    // Replace commas in the source name, because they would be parsed as option separators.
    fsname: options.source.replaceAll(",", ";"),
    // fuse-native cannot pass arbitrary options to libfuse, so they are appended to `subtype`,
    // separated by commas.
    subtype: ["weir", ...libfuseOptions(options)].join(","),
  });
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

function libfuseOptions({ kernelCacheMs, flags }: NativeMountOptions): string[] {
  return [
    // Without `big_writes`, the kernel splits every write into 4 KiB requests.
    "big_writes",
    "max_write=131072",
    "max_readahead=1048576",
    // Limit concurrent requests to the ten idle threads that libfuse keeps. With more, it would
    // keep creating threads, and fuse-native leaks memory for each new one.
    "max_background=10",
    "atomic_o_trunc",
    "use_ino",
    // Disable attribute caching. An open does not refresh the file size, so a stale cached size
    // would cut reads short.
    "attr_timeout=0",
    `entry_timeout=${kernelCacheMs / 1000}`,
    "negative_timeout=0",
    "nosuid",
    "nodev",
    ...flags,
  ];
}

function pathOperationsOf(operations: PosixOperations): Record<string, PathOperation> {
  const hidden = new HiddenFiles();
  const order = new ReadOrder();
  const statusAt = (path: string): Promise<FileStatus> => {
    const names = namesOf(path);
    const inode = hidden.inodeOf(names.at(-1));
    return inode === undefined ? operations.files.walk(names) : operations.statusOfOpen(inode);
  };
  const locationOf = async (path: string): Promise<ParentAndName> => {
    const names = namesOf(path);
    const name = names.pop();
    if (name === undefined) {
      throw new WeirError("InvalidArgument", `Cannot change "${path}": it is the root`);
    }
    return { parent: (await operations.files.walk(names)).inode, name };
  };

  const inodeAt = async (path: string) => (await statusAt(path)).inode;

  return {
    getattr: async (path: string) => [0, attributesOf(await statusAt(path))],
    // The kernel calls this before reading past the size that it has cached. Use the handle,
    // because the path may refer to another file by now.
    fgetattr: async (_path: string, handle: number) => {
      const status = await operations.statusOfOpen(operations.opened(handle).inode);
      return [0, attributesOf(status)];
    },
    readdir: async (path: string) => {
      const directory = await statusAt(path);
      const parent = { ...directory, inode: directory.parent ?? directory.inode };
      const names = [".", ".."];
      const attributes = [attributesOf(directory), attributesOf(parent)];
      for await (const { name, status } of operations.files.list(directory.inode)) {
        names.push(textOf(name));
        attributes.push(attributesOf(status));
      }
      return [0, names, attributes];
    },
    open: async (path: string, flags: number) => {
      const names = namesOf(path);
      const name = names.at(-1) ?? "";
      const inode = hidden.inodeOf(name);
      const open = () =>
        inode === undefined
          ? operations.openAt(names, flags).catch(retryOpenOn("NotFound"))
          : operations.open(inode, flags);
      return [0, await hidden.open(name, open)];
    },
    create: async (path: string, mode: number) => {
      const location = await locationOf(path);
      return [0, await operations.create(location, mode).catch(retryOpenOn("AlreadyExists"))];
    },
    read: async (path: string, handle: number, buffer: Buffer, length: number, offset: number) => {
      const read = () => operations.read(handle, buffer.subarray(0, length), offset);
      try {
        return [await order.read({ file: path, from: offset, to: offset + length }, read)];
      } finally {
        // libfuse frees the buffer when we reply, so first wait for any disk read that still writes
        // to it.
        await untilFree(buffer);
      }
    },
    write: async (path: string, handle: number, buffer: Buffer, length: number, offset: number) => {
      const write = () => operations.write(handle, buffer.subarray(0, length), offset);
      await order.write({ file: path, from: offset, to: offset + length }, write);
      return [length];
    },
    flush: async (_path: string, handle: number) => operations.flush(handle),
    // The binding's documentation has these arguments in the wrong order.
    fsync: async (_path: string, _dataOnly: number, handle: number) => operations.sync(handle),
    fsyncdir: async (path: string) => operations.files.syncDirectory(await inodeAt(path)),
    release: async (_path: string, handle: number) => {
      hidden.closed(handle);
      await operations.release(handle);
    },
    truncate: async (path: string, size: number) => {
      const names = namesOf(path);
      const inode = hidden.inodeOf(names.at(-1));
      return inode === undefined
        ? operations.truncateAt(names, size)
        : operations.truncate(inode, size);
    },
    ftruncate: async (_path: string, handle: number, size: number) =>
      operations.truncateOpen(handle, size),
    mkdir: async (path: string, mode: number) => operations.mkdir(await locationOf(path), mode),
    mknod: async (path: string, mode: number, device: number) =>
      operations.makeNode(await locationOf(path), { mode, device }),
    setxattr: async (path: string, name: string, value: Buffer, _at: number, flags: number) => {
      // Copy the value, because libfuse frees its buffer when we reply.
      const copy = Uint8Array.from(value);
      await operations.setXattr(await inodeAt(path), nameOf(name), copy, flags);
    },
    getxattr: async (path: string, name: string) => [
      0,
      await operations.files.getXattr(await inodeAt(path), nameOf(name)),
    ],
    listxattr: async (path: string) => {
      const names = await operations.files.listXattrs(await inodeAt(path));
      return [0, Buffer.from(names.map((name) => `${name}\0`).join(""), "latin1")];
    },
    removexattr: async (path: string, name: string) =>
      operations.removeXattr(await inodeAt(path), nameOf(name)),
    unlink: async (path: string) => {
      if (!hidden.forget(namesOf(path).at(-1) ?? ""))
        await operations.unlink(await locationOf(path));
    },
    rmdir: async (path: string) => {
      if (!hidden.isEmpty) hidden.requireNoneIn(await inodeAt(path));
      await operations.rmdir(await locationOf(path));
    },
    rename: async (from: string, to: string) => {
      const [source, target] = await Promise.all([locationOf(from), locationOf(to)]);
      if (hidden.isHiding(target.name)) {
        const { inode } = await operations.files.lookup(source.parent, source.name);
        if (operations.isOpen(inode)) {
          await operations.unlink(source);
          hidden.hide(target, inode);
          return;
        }
      }
      if (!hidden.isEmpty) {
        const replaced = await operations.files
          .lookup(target.parent, target.name)
          .catch(undefinedOn("NotFound"));
        if (replaced !== undefined) hidden.requireNoneIn(replaced.inode);
      }
      await operations.rename(source, target);
    },
    link: async (existing: string, path: string) =>
      operations.link(...(await Promise.all([inodeAt(existing), locationOf(path)]))),
    symlink: async (target: string, path: string) =>
      operations.symlink(await locationOf(path), nameOf(target)),
    readlink: async (path: string) => [0, textOf(operations.readlink(await statusAt(path)))],
    chmod: async (path: string, mode: number) => operations.chmod(await inodeAt(path), mode),
    chown: async (path: string, uid: number, gid: number) =>
      operations.chown(await inodeAt(path), uid, gid),
    utimens: async (path: string, atimeMs: number, mtimeMs: number) =>
      operations.utimens(await inodeAt(path), atimeMs, mtimeMs),
    access: async (path: string, mode: number) => {
      await statusAt(path);
      operations.checkAccess(mode);
    },
    statfs: async (path: string) => {
      const capacity = await operations.statFs(await inodeAt(path));
      const { blockBytes: bsize, blocks, freeBlocks, inodes, freeInodes } = capacity;
      const space = { bsize, frsize: bsize, blocks, bfree: freeBlocks, bavail: freeBlocks };
      return [0, { ...space, files: inodes, ffree: freeInodes, favail: freeInodes, namemax: 255 }];
    },
  };
}

function namesOf(path: string): string[] {
  return path
    .split("/")
    .filter((name) => name !== "")
    .map(nameOf);
}

/**
 * fuse-native's operation number for utimens, and the byte offsets of atime and mtime in its native
 * request struct on 64-bit systems.
 */
const utimensOperation = 12;
const recordOffsets = { atime: 104, mtime: 112 };

/**
 * Works around a bug in fuse-native 2.2.6, which passes atime in place of mtime. The real mtime is
 * read from the native request struct, but only if atime is at its expected offset there.
 */
function repairUtimens(fuse: Fuse): void {
  const original = fuse._handlers[utimensOperation];
  if (original === undefined) return;
  fuse._handlers[utimensOperation] = (native, operation, ...values) => {
    const [, atimeLow, atimeHigh] = values as [string, number, number];
    const atime = BigInt(atimeHigh) * 2n ** 32n + BigInt(atimeLow);
    if (
      native.length >= recordOffsets.mtime + 8 &&
      native.readBigUInt64LE(recordOffsets.atime) === atime
    ) {
      values[3] = native.readUInt32LE(recordOffsets.mtime);
      values[4] = native.readUInt32LE(recordOffsets.mtime + 4);
    }
    original.call(fuse, native, operation, ...values);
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
 * Replaces the getxattr and listxattr handlers of fuse-native 2.2.6, which overrun small buffers
 * and treat names as text. The replacements return raw bytes. As in getxattr(2), a buffer that is
 * too small gives ERANGE, and an empty buffer gives the required size.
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

/** The errno ERANGE, which means that the caller's buffer is too small. */
const notEnoughSpace = -34;

function firstLine(thrown: unknown): string {
  return (thrown instanceof Error ? thrown.message : String(thrown)).split("\n")[0]!;
}

/**
 * Returns an error handler that turns `code` into ESTALE, for a name that another client created or
 * removed after the kernel's lookup. The binding does not pass the open flags needed to handle that
 * here. ESTALE makes the kernel repeat the lookup and apply the flags itself.
 */
function retryOpenOn(code: "AlreadyExists" | "NotFound"): (error: unknown) => never {
  return (error) => {
    throw hasCode(error, code) ? new WeirError("Stale", error.message) : error;
  };
}
