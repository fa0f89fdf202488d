/** Looks up, links and removes names. */
import { needsNameLease } from "../../../client/directory-leases/path-leases.ts";
import type { ParentAndName } from "../../../client/path-names.ts";
import { errnoOf, hasCode, undefinedOn } from "../../../lib/errors.ts";
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import { rootAliasName } from "../../../lib/os/mount-table.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { protectsHardLinks } from "../callers.ts";
import { lookUpHandle } from "../file-handles.ts";
import { absenceReply, entryReply, type KernelResponse } from "../protocol/replies.ts";
import type { Header } from "../protocol/requests.ts";
import { type ServedMount, done, uncached, isDots } from "./served-mount.ts";

async function lookUpDots(
  mount: ServedMount,
  header: Header,
  name: "." | "..",
): Promise<KernelResponse> {
  const status = await lookUpHandle(mount.own.files, header.node, name);
  // The kernel accepts only the node id that the handle has, whichever is current.
  const generationOf = (inode: InodeId) =>
    name === "." ? header.generation : inode === rootInodeId ? mount.rootGeneration : 0;
  return mount.entry(header, status, { ...mount.lifetimes, generationOf, nameMsOf: () => 0 });
}

export async function lookUp(
  mount: ServedMount,
  header: Header,
  name: string,
): Promise<KernelResponse> {
  const { node, pid } = header;
  const inode = mount.dropper.inodeAt(pid, name);
  if (inode !== undefined) {
    const { generationOf, clusterTag } = mount.lifetimes;
    const status = mount.shown(header, await mount.own.files.getStatus(inode));
    const shown = mount.dropper.disguise(pid, status) ?? status;
    return { reply: entryReply(shown, { ...uncached, generationOf, clusterTag }) };
  }
  if (mount.isAboveAlias(header)) {
    if (name !== rootAliasName) return { ...done, errno: errnoOf.NotFound };
    const lifetimes = { ...uncached, generationOf: () => mount.rootGeneration };
    return mount.entry(header, await mount.own.files.getStatus(node), lifetimes);
  }
  if (isDots(name)) return lookUpDots(mount, header, name);
  const location = { parent: node, name };
  const nameMs = mount.owners?.areMixed === true ? 0 : mount.leasedNameMs;
  // A retried open is accepted without checking its name, because a second ESTALE would reach the
  // program. If this lookup were answered from the client's cache, it could return a file that
  // has been renamed, and the retry would then write to it.
  const fresh = mount.openRetries.isPending(pid);
  try {
    const status = await mount.asCaller(header).files.lookup(node, name, { fresh });
    if (needsNameLease(status)) {
      const nameMsOf = () => mount.cachedAttributes.grantName(location, status, nameMs);
      return mount.entry(header, status, { ...mount.lifetimes, nameMsOf });
    }
    mount.listedAttributes.onLookup(status.inode);
    const isRetry = fresh && status.kind === "file" && mount.openRetries.found(pid, status);
    if (!isRetry) return mount.entry(header, status);
    mount.passthrough?.retireBackedNode(status.inode);
    mount.cachedNames.grant(status);
    mount.keptNodes?.found(status.inode);
    // The thread's next open of this file now counts as the retry, and skips the checks. But the
    // retry may never arrive: the kernel can deny it by itself, after this lookup. If the name
    // were cached, another client could then move the file, and a later open by the same thread
    // would use the old name unchecked. With a lifetime of 0, that open needs a new lookup.
    return {
      reply: entryReply(mount.shown(header, status), { ...mount.lifetimes, nameMsOf: () => 0 }),
    };
  } catch (error) {
    mount.openRetries.end(pid);
    const ms = hasCode(error, "NotFound")
      ? mount.cachedAttributes.grantAbsence(location, nameMs)
      : 0;
    if (ms === 0) throw error;
    return { reply: absenceReply(ms) };
  }
}

/** Implements link(2). As on NFS, the host's setting decides whether others' files can be linked. */
export async function link(
  mount: ServedMount,
  header: Header,
  inode: InodeId,
  location: ParentAndName,
): Promise<FileStatus> {
  const by = mount.asCaller(header);
  try {
    return await by.link(inode, location);
  } catch (error) {
    if (!hasCode(error, "NotPermitted") || protectsHardLinks()) throw error;
    return mount.own.as({ ...by.caller!, linksAnyFile: true }).link(inode, location);
  }
}

export async function removeDirectory(
  mount: ServedMount,
  header: Header,
  name: string,
): Promise<KernelResponse> {
  const by = mount.asCaller(header);
  // The kernel has just resolved the name, so this is normally cached.
  const status = await by.files.lookup(header.node, name).catch(undefinedOn("NotFound"));
  await by.rmdir({ parent: header.node, name });
  if (status !== undefined) mount.directories.removed(status);
  return done;
}
