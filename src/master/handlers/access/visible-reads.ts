/** Limits the reads of ordinary users to the inodes that they can reach. */
import { WeirError } from "../../../lib/errors.ts";
import type { CallContext } from "../../../rpc/tcp/calls.ts";
import { ordinaryUserOf } from "../../../security/principal.ts";
import { type MasterParts, readBarrier } from "../context.ts";
import { hiddenReason, isHidden } from "../../state/access/visibility.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { Infer } from "../../../lib/codec/schema.ts";
import type { masterApi } from "../../../rpc/protocol/master-api.ts";

const maxAddressedInodes = 1000;

type InodeIds = InodeId | readonly InodeId[];
type InodeFields<Q, F = keyof Q> = F extends keyof Q
  ? Extract<Q[F], InodeIds> extends never
    ? never
    : F
  : never;
type Api = typeof masterApi;
type RequestFields = { [M in keyof Api]: InodeFields<Infer<Api[M]["request"]>> }[keyof Api];

/** Whether each request field with inode ids addresses them. A new one must be listed to compile. */
const isAddress: Record<RequestFields, boolean> = {
  inode: true,
  inodes: true,
  parent: true,
  directory: true,
  /** A cursor. */
  after: false,
  /** An output of a job, which is visible to the job's owner. */
  root: false,
  // Only directories that the session has leased count.
  expiring: false,
  /** Generations, about which the responses reveal nothing. */
  first: false,
  firsts: false,
  toRead: false,
};
const addressFields = Object.entries(isAddress).flatMap(([field, is]) => (is ? field : []));

/**
 * Runs a handler unless the request addresses an inode that is hidden from the client.
 * @throws WeirError `PermissionDenied`
 */
export function ifVisible<S>(
  parts: MasterParts,
  request: object,
  call: CallContext,
  run: () => S | Promise<S>,
): S | Promise<S> {
  const user = ordinaryUserOf(call.principal);
  if (user === undefined) return run();
  const ids = addressFields.flatMap(
    (field) => (request as Record<string, InodeIds | undefined>)[field] ?? [],
  );
  if (ids.length === 0) return run();
  if (ids.length > maxAddressedInodes) {
    throw new WeirError("InvalidArgument", `Cannot query more than ${maxAddressedInodes} inodes`);
  }
  const { metastore } = parts;
  const findHidden = () => ids.find((id) => isHidden(metastore, user, id));
  const check = () => {
    const id = findHidden();
    if (id === undefined) return;
    throw new WeirError("PermissionDenied", `Cannot use inode ${id}: ${hiddenReason(user)}`);
  };
  const runAndRecheck = async () => {
    const { appliedIndex } = metastore;
    try {
      return await run();
    } finally {
      // Check again if the state changed while the handler ran, because the inode may have been
      // created or made inaccessible in the meantime.
      if (metastore.appliedIndex !== appliedIndex) check();
    }
  };
  if (findHidden() === undefined) return runAndRecheck();
  // This master may not yet have applied the change that gave the user access, so catch up with the
  // leader before denying the request.
  return readBarrier(parts, "linearizable", call).then(check).then(runAndRecheck);
}
