/** Counts the bytes that a client reads and writes, summed over all users that it acts for. */
import { MountCounters } from "../rpc/mount-counters.ts";

export class ClientTraffic {
  readonly readBytes = { local: 0, remote: 0 };
  /** The reads of UFS objects that are not reported to the masters yet. */
  readonly byMount = new MountCounters();
  writtenBytes = 0;
}
