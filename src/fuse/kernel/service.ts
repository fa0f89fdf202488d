/**
 * Executes FUSE requests with the caller's credentials and builds the replies. Attribute reads,
 * calls on open handles and the kernel's own queries use the mount's credentials.
 */
import { type InodeId, rootInodeId } from "../../lib/ids.ts";
import { firstGivenHandle } from "../handle-numbers.ts";
import { setAttributes, getXattr, setXattr, listXattrs } from "./calls/attributes.ts";
import { openDirectory, readDirectory } from "./calls/listings.ts";
import { lookUp, link, removeDirectory } from "./calls/names.ts";
import { open, create, restored, flush, replyToCommit, release } from "./calls/open.ts";
import { read } from "./calls/read.ts";
import { ServedMount, type ServiceOptions, type Served, done } from "./calls/served-mount.ts";
import { write, copyRange } from "./calls/write.ts";
import { FastPath } from "./fast-path/fast-path.ts";
import { bytesReply, offsetReply, statfsReply, type KernelResponse } from "./protocol/replies.ts";
import type { Header } from "./protocol/requests.ts";
import { output } from "./protocol/structures.ts";

/** ENXIO: lseek found no data or hole. */
const notInFile = -6;

/**
 * The requests that give file names to the kernel. `CachedNames` must learn of a caller without a
 * thread id before it grants that caller's first name. Other requests would mislead it, because the
 * kernel's own I/O can lack a thread id too.
 */
const namingKinds: ReadonlySet<Served["kind"]> = new Set(["lookup", "create", "readdirplus"]);

export class Service {
  readonly fastPath: FastPath;
  readonly #mount: ServedMount;

  constructor(options: ServiceOptions) {
    this.#mount = new ServedMount(options);
    const { root = rootInodeId, hidesCallers = false } = options;
    this.fastPath = this.#mount.fastPath = new FastPath(this.#mount, { root, hidesCallers });
  }

  /** Brings the saved state of all handles up to date. */
  save(): void {
    this.#mount.saved.refreshAll();
  }

  /** Reopens the previous serving process's files. Call it before serving any request. */
  async restore(failedHandles: readonly number[]): Promise<void> {
    const stale = new Set<InodeId>();
    await this.#mount.saved.reopenAll(failedHandles, (handle, saved) => {
      if (!restored(this.#mount, handle, saved)) stale.add(saved.node.inode);
    });
    await this.#mount.cachedAttributes.untilInheritedExpire();
    for (const inode of stale) this.#mount.dropPages(inode);
  }

  /** Records that the kernel supports mmap of direct I/O handles. */
  allowDirectFiles(): void {
    this.#mount.pages.allowsDirectWrites = true;
  }

  /** Records that the kernel's cache of listings works. */
  allowCachedListings(): void {
    this.#mount.cachedListings.wantedMs = this.#mount.leasedNameMs;
  }

  /** `signal` cancels a lock wait or a hint. @throws WeirError from the underlying operation */
  serve(header: Header, body: Served, signal?: AbortSignal): Promise<KernelResponse> {
    const mount = this.#mount;
    if (body.kind === "release" && body.handle >= firstGivenHandle)
      return Promise.resolve(this.fastPath.handles.release(header.node, body)).then(() => done);
    const run = () => mount.saved.during(body, () => serve(mount, header, body, signal));
    return this.fastPath.prepare(header, body)?.then(run) ?? run();
  }
}

async function serve(
  mount: ServedMount,
  header: Header,
  body: Served,
  signal?: AbortSignal,
): Promise<KernelResponse> {
  const { node, pid } = header;
  if (namingKinds.has(body.kind)) mount.cachedNames.noteCaller(pid);
  if (mount.mayHaveLeft(node, body)) await mount.keptNodes!.check(node);
  switch (body.kind) {
    case "read":
      return read(mount, header, body);
    case "write":
      return write(mount, node, body);
    case "getattr": {
      const status = await mount.statusOf(node, body.handle);
      if (!mount.dropper.isShell(pid)) await mount.ends.prepare(status);
      return mount.attributes(header, status);
    }
    case "lookup":
      return lookUp(mount, header, body.name);
    case "open":
      return mount.openRetries.track(pid, node, open(mount, header, body));
    case "create":
      return mount.openRetries.track(pid, node, create(mount, header, body));
    case "flush":
      return replyToCommit(mount, node, flush(mount, header, body));
    case "release":
      return release(mount, node, body);
    case "getlk":
      return mount.locks.test(node, body);
    case "setlk":
      return mount.locks.set(node, body, signal);
    case "fsync":
      return replyToCommit(mount, node, mount.own.sync(body.handle));
    case "setattr":
      return setAttributes(mount, header, body);
    case "opendir":
      return openDirectory(mount, header);
    case "readdir":
    case "readdirplus":
      return readDirectory(mount, header, body);
    case "releasedir":
      mount.directories.close(body.handle);
      return done;
    case "fsyncdir":
      await mount.asCaller(header).files.syncDirectory(node);
      return done;
    case "access":
      await mount.checkAccess(header, body.mask);
      return done;
    case "mkdir": {
      const location = { parent: node, name: body.name };
      return mount.entry(
        header,
        await mount.asCaller(header).mkdir(location, body.mode, body.umask),
      );
    }
    case "mknod":
      return mount.entry(
        header,
        await mount.asCaller(header).makeNode({ parent: node, name: body.name }, body),
      );
    case "symlink": {
      const location = { parent: node, name: body.name };
      return mount.entry(header, await mount.asCaller(header).symlink(location, body.target));
    }
    case "link": {
      if (mount.mayHaveLeft(body.inode, body)) await mount.keptNodes!.check(body.inode);
      const location = { parent: node, name: body.name };
      return mount.entry(header, await link(mount, header, body.inode, location));
    }
    case "readlink": {
      const target = mount.own.readlink(await mount.own.files.getStatus(node));
      return { reply: bytesReply(Buffer.from(target, "latin1")) };
    }
    case "unlink":
      await mount.asCaller(header).unlink({ parent: node, name: body.name });
      return done;
    case "rmdir":
      return removeDirectory(mount, header, body.name);
    case "rename": {
      if (mount.mayHaveLeft(body.newParent, body)) await mount.keptNodes!.check(body.newParent);
      const from = { parent: node, name: body.name };
      const to = { parent: body.newParent, name: body.newName };
      await mount.asCaller(header).rename(from, to, body.flags);
      return done;
    }
    case "statfs":
      return { reply: statfsReply(await mount.own.statFs(node)) };
    case "setxattr":
      return setXattr(mount, header, body);
    case "getxattr":
      return getXattr(mount, header, body);
    case "listxattr":
      return listXattrs(mount, header, body);
    case "removexattr":
      await mount.acls.changing(mount.asCaller(header).removeXattr(node, body.name));
      return done;
    case "fallocate":
      await mount.own.allocate(body.handle, body);
      mount.ends.extend(node, Math.min(body.offset + body.length, mount.own.sizeOf(body.handle)));
      return done;
    case "lseek": {
      const offset = await mount.own.seek(body.handle, body.offset, body.wanted);
      return offset === undefined ? { ...done, errno: notInFile } : { reply: offsetReply(offset) };
    }
    case "copyFileRange":
      return copyRange(mount, header, body);
    case "announce":
      await mount.asCaller(header).files.announce(node, body.paths, signal);
      return { reply: bytesReply(new Uint8Array(output.ioctl.bytes)) };
  }
}
