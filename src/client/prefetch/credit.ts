/**
 * Limits the small files that are loaded from a UFS ahead of a reader, who may stop at any time.
 * Reads earn credit for their data set, which is taken to be a directory and its siblings. Does no I/O.
 */
import { creditRatio, minCreditRatio, nearNames } from "../../rpc/protocol/bulk-reads.ts";

interface Read {
  readonly directory: symbol;
  /** The file's index in the listing, if there is one. */
  rank?: number;
}

export class Credit {
  /** Bytes that were requested from the UFS and have not been read. */
  unreadBytes = 0;
  /** The number of directories in which files were read, except those that were left out. */
  directories = 0;
  /** The number of those whose size is known, and their files. */
  readonly #listed = { directories: 0, files: 0 };
  #reads = 0;
  #readBytes = 0;
  #latest: Read | undefined;
  #previous: Read | undefined;

  /** The limit for `unreadBytes`. */
  get limitBytes(): number {
    if (this.#mayBeInOrder || this.#listed.files === 0) return minCreditRatio * this.#readBytes;
    // Directories without reads are unknown. Leaving out the first read in each of the others makes
    // up for that.
    const files = this.directories * (this.#listed.files / this.#listed.directories - 1);
    return creditRatio({ reads: this.#reads - this.directories, files }) * this.#readBytes;
  }

  /** Counts a file that was not read before. */
  onRead(directory: symbol, size: number, isLeftOut: boolean): void {
    if (!isLeftOut) this.#reads++;
    this.#readBytes += size;
    this.#previous = this.#latest;
    this.#latest = { directory };
  }

  /** Notes that the latest read was at `rank` among `files`. An earlier call had `countedFiles`. */
  onListed(read: { rank: number; files: number; countedFiles: number }): void {
    this.#latest!.rank = read.rank;
    if (read.countedFiles === 0) this.#listed.directories++;
    this.#listed.files += read.files - read.countedFiles;
  }

  /** Removes a listed directory from the estimate of the share that was read. Its bytes still count. */
  leaveOut({ reads, files }: { reads: number; files: number }): void {
    this.directories--;
    this.#reads -= reads;
    this.#listed.directories--;
    this.#listed.files -= files;
  }

  /** Reads in order are dense from the start, so their density does not tell how far they will go. */
  get #mayBeInOrder(): boolean {
    if (this.#latest?.directory !== this.#previous?.directory) return false;
    const [from, to] = [this.#previous?.rank, this.#latest?.rank];
    return from === undefined || to === undefined || Math.abs(to - from) < nearNames;
  }
}
