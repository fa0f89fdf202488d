/** The sets of roles to which commands and RPC methods are open. */
import type { Principal } from "../../../security/principal.ts";

export type Roles = readonly Principal["role"][];

export const admins: Roles = ["admin"];
/**
 * Roles for policy and job operations. Mounts and gateways are excluded: they may claim any uid, so
 * root on such a host could otherwise set quotas or run jobs as any user.
 */
export const users: Roles = ["admin", "user"];
export const viewers: Roles = [...users, "read-only"];
export const writers: Roles = [...users, "mount", "gateway"];
export const readers: Roles = [...writers, "read-only"];
