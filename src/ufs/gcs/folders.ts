/**
 * Removes the folders of a bucket with a hierarchical namespace. Such a bucket serves objects like any
 * other, but it also creates a folder for each slash in a key, and keeps it when its objects are gone.
 * Other programs would still see every removed directory, and listings would have to skip them.
 *
 * Invariant: only empty folders are deleted, which the service checks itself.
 */
import pMap from "p-map";
import { pagesOf } from "../../lib/collections/pages.ts";
import { undefinedOn } from "../../lib/errors.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import { discard } from "../http/client.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import type { Call, JsonApi } from "./api.ts";

const notEmpty = 409;

interface Folder {
  readonly name: string;
  readonly metageneration?: string;
}

interface FolderPage {
  readonly items?: readonly Folder[];
  readonly nextPageToken?: string;
}

export class Folders {
  readonly #api: JsonApi;
  /** It is chosen when the bucket is created, and never changes. */
  #isHierarchical: boolean | undefined;

  constructor(api: JsonApi) {
    this.#api = api;
  }

  /** Deletes the empty folders at and below `prefix`, as far as the credentials may. */
  async prune(prefix: string, call: Call): Promise<void> {
    this.#isHierarchical ??= await this.#hasFolders(prefix, call);
    if (!this.#isHierarchical) return;
    await this.#deleteBelow(prefix, call).catch(ignoreRefusal);
  }

  async #hasFolders(prefix: string, call: Call): Promise<boolean> {
    // With a prefix, this needs only the permission to list the objects there.
    const path = `${this.#api.bucketPath}/storageLayout`;
    const layout = await this.#api
      .json<{ hierarchicalNamespace?: { enabled?: boolean } }>(
        { method: "GET", path, query: { prefix } },
        call,
      )
      .catch(undefinedOn("NotFound"))
      .catch(ignoreRefusal);
    return layout?.hierarchicalNamespace?.enabled === true;
  }

  async #deleteBelow(prefix: string, call: Call): Promise<void> {
    const [all, managed] = await Promise.all([
      this.#list("folders", prefix, call),
      this.#list("managedFolders", prefix, call),
    ]);
    // The IAM policy of a managed folder would be deleted with it.
    const kept = new Set(managed.map(({ name }) => name));
    const unmanaged = all.filter(({ name }) => !kept.has(name));
    const byDepth = Map.groupBy(unmanaged, ({ name }) => name.split("/").length);
    for (const depth of [...byDepth.keys()].sort((a, b) => b - a))
      await pMap(byDepth.get(depth)!, (each) => this.#delete(each, call), requestConcurrency);
  }

  async #list(collection: string, prefix: string, call: Call): Promise<Folder[]> {
    const path = `${this.#api.bucketPath}/${collection}`;
    const fetch = (pageToken?: string) =>
      this.#api.json<FolderPage>({ method: "GET", path, query: { prefix, pageToken } }, call);
    const pages = await Array.fromAsync(pagesOf(fetch, (page) => page.nextPageToken || undefined));
    return pages.flatMap(({ items = [] }) => items);
  }

  async #delete({ name, metageneration }: Folder, call: Call): Promise<void> {
    await call.pace?.();
    const path = `${this.#api.bucketPath}/folders/${encodeURIComponent(name)}`;
    const query = { ifMetagenerationMatch: metageneration };
    await this.#api
      .send({ method: "DELETE", path, query, acceptedStatus: notEmpty }, call)
      .then(discard, undefinedOn("NotFound", "Stale"));
  }
}
