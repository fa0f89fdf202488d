/** Fields that many of the master's RPC methods share. */
import {
  type Appended,
  type Schema,
  appended,
  struct,
  unsigned,
  word,
} from "../../../lib/codec/schema.ts";
import { sessionId as session } from "../ids.ts";
import { caller } from "../namespace.ts";
import { type Build, build } from "../../../lib/codec/format-version.ts";
import { thisBuild } from "../../../lib/package.ts";

/**
 * `linearizable` reads see all acknowledged writes. `stale` reads use whatever state the contacted
 * master has, which may lag behind the leader.
 */
export const consistency = word("linearizable", "stale");

/** The log index that a read's response reflects. */
export const appliedIndex = unsigned();

export const nothing = struct({});

/** The user that the client claims to act for. Without one, its credential decides who it is. */
export const optionalCaller = appended(caller);
/**
 * The reading client's session, if it uses directory leases. It is sent so that a client's own
 * reads never make the masters ask for its leases back.
 */
export const holder = appended(session);

const buildOrOwn: Schema<Build | undefined> = {
  layout: build.layout,
  toWire: (value) => build.toWire(value ?? thisBuild),
  fromWire: (wire, at) => build.fromWire(wire, at),
  weigh: (value) => build.weigh(value ?? thisBuild),
};
/** The caller's build. It is required on the wire, and a caller that omits it sends its own. */
export const callerBuild = buildOrOwn as Appended<Build>;
