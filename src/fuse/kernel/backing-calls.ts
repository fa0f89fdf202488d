/**
 * The system calls by which the kernel is given files to read from by itself (Linux 6.9 and later).
 *
 * Source: include/uapi/linux/fuse.h (struct fuse_backing_map, FUSE_DEV_IOC_BACKING_…), fcntl(2).
 */
import { WeirError } from "../../lib/errors.ts";
import type { CLibrary } from "./libc.ts";

const backingOpen = 0x4010e501;
const backingClose = 0x4004e502;
const backingMap = { descriptor: 0, bytes: 16 } as const;
/** F_SETLEASE with F_RDLCK, which is refused while anybody has the file open to write, and F_UNLCK. */
const setLease = 1024;
const readLease = 0;
const noLease = 2;

export interface BackingCalls {
  /** Has the kernel keep an open file; answers the id by which it may be named in answers. @throws WeirError `NotSupported` */
  open(device: number, descriptor: number): number;
  close(device: number, id: number): void;
  /** Whether anybody has the file open to write, or that cannot be told. */
  mayBeWritten(descriptor: number): boolean;
}

export function backingCallsOf(library: CLibrary): BackingCalls {
  // Sent to who has a lease when somebody wants to write: the default is to end the process.
  process.on("SIGIO", () => undefined);
  const ioctl = library.declare("int ioctl(int descriptor, unsigned long request, ...)");
  const fcntl = library.declare("int fcntl(int descriptor, int command, ...)");
  return {
    open: (device, descriptor) => {
      const map = Buffer.alloc(backingMap.bytes);
      map.writeInt32LE(descriptor, backingMap.descriptor);
      const id = ioctl(device, backingOpen, "void *", map);
      if (id > 0) return id;
      const why = `errno ${String(library.errno())}`;
      throw new WeirError("NotSupported", `Cannot give a file to the kernel: ${why}`);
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
