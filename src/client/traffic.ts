/** Counts the bytes that a client reads and writes. */
import { ActivityCounters, type CountedFile } from "../rpc/activity-counters.ts";
import { MountCounters } from "../rpc/mount-counters.ts";

export class ClientTraffic {
  readonly readBytes = { local: 0, remote: 0 };
  /** The reads of UFS objects that are not reported to the masters yet. */
  readonly byMount = new MountCounters();
  readonly byFile = new ActivityCounters();
  writtenBytes = 0;

  countWrite(uid: number, file: CountedFile, bytes: number): void {
    this.writtenBytes += bytes;
    this.byFile.add("writtenBytes", uid, file, bytes);
  }
}
