/** The files of a data set by their rank, for a sampler that must not walk it. */
import type { Entry } from "../../data-sets/index-reader.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { Placement } from "../../rpc/placement.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { blockFileOfObject } from "../../security/object-ids.ts";
import type { Paths } from "../paths.ts";
import type { Snapshot } from "../data-sets/snapshot.ts";

export interface ListedFile {
  /** Absolute. */
  readonly path: string;
  /** In bytes. */
  readonly size: number;
  /** With `withHosts`: the host of the worker that caches the file, or its start, once it is read. */
  readonly host?: string | undefined;
}

const filesPerPage = 4096;

/** The files below a directory of one generation, in the byte order of their paths. A sync does not change it. */
export class FileList implements AsyncIterable<ListedFile> {
  readonly length: number;
  /** The number of the generation. */
  readonly generation: number;
  /** The path of the directory without symbolic links. It is a stable path, as are those of the files. */
  readonly directory: string;
  /** How long a replaced generation stays after its last use. */
  readonly graceMs: number;
  readonly #paths: Paths;
  readonly #first: InodeId;
  /** The rank of the list's first file in the whole index. */
  readonly #offset: number;

  private constructor(
    paths: Paths,
    { generation, access, stablePath }: Snapshot,
    key: string,
    offset: number,
    length: number,
  ) {
    this.directory = `${stablePath}/${key}`.slice(0, -1);
    this.graceMs = access.graceMs;
    this.#paths = paths;
    this.#first = generation.first;
    this.#offset = offset;
    this.length = length;
    this.generation = generation.number;
  }

  /** @param base A directory, or undefined for the root. */
  static async of(paths: Paths, snapshot: Snapshot, base: Entry | undefined): Promise<FileList> {
    const { from, files } = await snapshot.index.rangeOf(base);
    return new FileList(
      paths,
      snapshot,
      base?.key ?? "",
      await snapshot.index.filesBefore(from),
      files,
    );
  }

  /** @throws WeirError `InvalidArgument` unless `n` is an integer in [0, `length`) */
  async at(n: number): Promise<ListedFile> {
    const [file] = Number.isInteger(n) && n >= 0 ? await this.slice(n, n + 1) : [];
    if (file !== undefined) return file;
    throw new WeirError(
      "InvalidArgument",
      `Cannot get file ${n} of a data set: it has ${this.length}`,
    );
  }

  /** Returns the files of the ranks [from, to), as far as they exist. */
  async slice(from: number, to: number, { withHosts = false } = {}): Promise<ListedFile[]> {
    const count = Math.min(to, this.length) - from;
    if (count <= 0) return [];
    const { grants, masters } = this.#paths;
    const hostOf = withHosts ? await this.#hosts() : undefined;
    return grants.with(masters, this.#first, async (snapshot) => {
      const { index, stablePath } = snapshot;
      const first = await index.fileAt(this.#offset + from);
      const entries = [first];
      for await (const page of count > 1
        ? index.between(first.position + 1, index.totals.rows)
        : []) {
        entries.push(...page.filter(({ object }) => object !== undefined));
        if (entries.length >= count) break;
      }
      return entries.slice(0, count).map(({ key, object }) => ({
        path: `${stablePath}/${key}`,
        size: object!.size,
        ...(hostOf && { host: hostOf(snapshot, object!.id) }),
      }));
    });
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<ListedFile> {
    for (let from = 0; from < this.length; from += filesPerPage)
      yield* await this.slice(from, from + filesPerPage);
  }

  async #hosts() {
    const { workers } = await this.#paths.read(masterApi.workers, { consistency: "linearizable" });
    const [placement, hosts] = [
      new Placement(workers),
      new Map(workers.map(({ id, host }) => [id, host])),
    ];
    return ({ access: { origin, blockSizeBytes } }: Snapshot, id: string) => {
      const owner = placement.owner({
        inode: blockFileOfObject(id, origin).inode,
        offset: 0,
        blockSizeBytes,
      });
      return owner && hosts.get(owner);
    };
  }
}
