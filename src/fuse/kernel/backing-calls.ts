/**
 * System calls that register backing files for FUSE passthrough (Linux 6.9 and later).
 *
 * Source: include/uapi/linux/fuse.h (struct fuse_backing_map, FUSE_DEV_IOC_BACKING_…), fcntl(2).
 */
import { WeirError } from "../../lib/errors.ts";
import type { CLibrary } from "../../lib/os/libc.ts";

const backingOpen = 0x4010e501;
const backingClose = 0x4004e502;
const backingMap = { descriptor: 0, bytes: 16 } as const;
/** F_SETLEASE, F_RDLCK and F_UNLCK. A read lease fails while the file is open for writing. */
const setLease = 1024;
const readLease = 0;
const noLease = 2;

export interface BackingCalls {
  /** Registers a backing file and returns its id. @throws WeirError `NotSupported` */
  open(device: number, descriptor: number): number;
  close(device: number, id: number): void;
  /** Returns true unless it is certain that no process has the file open for writing. */
  mayBeWritten(descriptor: number): boolean;
}

export function backingCallsOf(library: CLibrary): BackingCalls {
  // Ignore SIGIO, which would otherwise terminate the process. The kernel sends it if another
  // process opens a file for writing while `mayBeWritten` holds a read lease on that file.
  process.on("SIGIO", () => undefined);
  const ioctl = library.declare("int ioctl(int descriptor, unsigned long request, ...)");
  const fcntl = library.declare("int fcntl(int descriptor, int command, ...)");
  return {
    open: (device, descriptor) => {
      const map = Buffer.alloc(backingMap.bytes);
      map.writeInt32LE(descriptor, backingMap.descriptor);
      const id = ioctl(device, backingOpen, "void *", map);
      if (id > 0) return id;
      const reason = `errno ${library.errno()}`;
      throw new WeirError("NotSupported", `Cannot register a passthrough file: ${reason}`);
    },
    close: (device, id) => {
      const which = Buffer.alloc(4);
      which.writeUInt32LE(id);
      ioctl(device, backingClose, "void *", which);
    },
    mayBeWritten: (descriptor) => {
      if (fcntl(descriptor, setLease, "int", readLease) !== 0) return true;
      fcntl(descriptor, setLease, "int", noLease);
      return false;
    },
  };
}
