/** Kernel feature detection. */
import { release } from "node:os";

const [major = 0, minor = 0] = release().split(".").map(Number);

/** FUSE passthrough requires Linux 6.9. Older kernels use ordinary FUSE reads. */
export const hasPassthrough = major > 6 || (major === 6 && minor >= 9);

/** See `discardsListings` in src/fuse/kernel/protocol/negotiation.ts. */
export const cachesListings = major !== 6 || minor < 9 || minor > 13;
