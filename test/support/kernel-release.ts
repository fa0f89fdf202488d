/** What the kernel of this machine can do. */
import { release } from "node:os";

const [major = 0, minor = 0] = release().split(".").map(Number);

/** Linux 6.9 is the first that reads files of a mount by itself. Before, all are read in the usual way. */
export const hasPassthrough = major > 6 || (major === 6 && minor >= 9);
