/** What the shared tests need from a store. */

/** An empty bucket, container or directory. Its methods bypass Weir. */
export interface TestBucket {
  /** The server's `http://HOST:PORT`. */
  readonly origin: string;
  /** Returns the settings of a mount. `origin` may be that of a proxy. */
  target(origin?: string): { uri: string; options: Record<string, string> };
  put(key: string, content: string | Buffer): Promise<unknown>;
  get(key: string): Promise<Buffer>;
  /** Only for a store with real directories. */
  mkdir?(key: string): Promise<unknown>;
  /** Returns all keys, including hidden ones. Those of directories end in a slash. */
  keys(): Promise<string[]>;
  /** With versioning: returns a key for each delete marker that hides no version. */
  needlessMarkers?(): Promise<string[]>;
  /** Only for a store on which the versions of a deleted object hide the keys below it. */
  removeHidingVersions?(key: string): Promise<void>;
}

export interface TestStore {
  createBucket(): Promise<TestBucket>;
  close(): Promise<void>;
}

/** Runs a store for the enclosing suite, and returns a function that gives access to it. */
export function useStore<Store extends TestStore>(start: () => Promise<Store>): () => Store {
  let store: Store | undefined;
  before(async function () {
    // The first start installs or builds the server.
    this.timeout(900_000);
    store = await start();
  });
  after(() => store?.close());
  return () => store!;
}
