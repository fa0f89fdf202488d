/**
 * Uploads a large object as concurrent temporary objects, which the service then composes. The chunks of
 * a resumable session must go in order, and the XML API's multipart uploads accept no precondition.
 * Source: "Parallel composite uploads".
 *
 * Invariants
 * 1. The service verifies each component's CRC32C, and a composition names the components' generations.
 * 2. A component has the directory, the ACL and the KMS key of the object, and so no other readers.
 * 3. Components have the names of scratch files, so a sweep deletes those of a killed worker.
 */
import { randomBytes } from "node:crypto";
import { timeoutSignal } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { temporaryPrefix } from "../../lib/reserved-names.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import { discard } from "../http/client.ts";
import { type PartOptions, runParts, sendParts, untimed } from "../object-store/parts.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import { type Call, isValidKey, type JsonApi, jsonBody } from "./api.ts";
import { type Resource, resourceOf } from "./resources.ts";
import { type NewObject, uploadWhole } from "./upload.ts";

/** Below this size, a few seconds are not worth the additional requests and the object's MD5. */
const minCompositeBytes = 128 * 1024 ** 2;
/** The service's limit for one composition. */
const maxSources = 32;
const deleteTimeoutMs = 5000;
/** A bucket's settings can change while it is mounted. */
const verdictMs = 10 * 60_000;

/** Runs a request that creates `key`, again if an earlier try has done so and lost its response. */
type Create = (
  key: string,
  call: Call,
  send: (ifGenerationMatch: string | number) => Promise<Resource>,
) => Promise<unknown>;

type Component = Pick<Resource, "name" | "generation">;

export class CompositeUploads {
  readonly #api: JsonApi;
  readonly #create: Create;
  readonly #probe: (operation: string) => Promise<Resource>;
  #verdict: { readonly atMs: number; readonly isSuitable: boolean } | undefined;

  /** `probe` creates an object, deletes it, and returns its description. */
  constructor(api: JsonApi, create: Create, probe: (operation: string) => Promise<Resource>) {
    this.#api = api;
    this.#create = create;
    this.#probe = probe;
  }

  /**
   * Returns whether to upload an object this way. Components would be billed for 30 days or more in any
   * class but Standard, and could not be deleted under a retention policy or a default hold.
   */
  async suits(
    key: string,
    { size, properties }: { readonly size: number; readonly properties: ObjectProperties },
    operation: string,
  ): Promise<boolean> {
    if (size < minCompositeBytes || !isStandard(properties.StorageClass)) return false;
    if (!isValidKey(`${componentPrefixOf(key)}99999`)) return false;
    if (this.#verdict === undefined || performance.now() - this.#verdict.atMs > verdictMs) {
      const isSuitable = await this.#probe(operation).then(
        ({ storageClass }) => isStandard(storageClass),
        (thrown: unknown) => {
          if (isRefusal(thrown)) return false;
          throw thrown;
        },
      );
      this.#verdict = { atMs: performance.now(), isSuitable };
      return isSuitable;
    }
    return this.#verdict.isSuitable;
  }

  /** @throws WeirError `Stale` if the precondition fails */
  async upload(
    object: NewObject,
    source: AsyncIterable<Uint8Array>,
    upload: Call & PartOptions,
  ): Promise<Resource> {
    const { operation, permit } = upload;
    const { nativeAcl, SSEKMSKeyId } = object.properties;
    const properties = { nativeAcl, SSEKMSKeyId };
    const prefix = componentPrefixOf(object.key);
    const made: Component[] = [];
    let count = 0;
    const add = async (
      signal: AbortSignal,
      send: (component: NewObject, call: Call) => Promise<Resource>,
    ) => {
      const [key, call] = [prefix + String(count++), { operation, permit, signal }];
      const component: Component = { name: key };
      await this.#create(key, call, async (ifGenerationMatch) => {
        const created = await send({ ...object, key, properties, ifGenerationMatch }, call);
        component.generation = created.generation!;
        return created;
      }).catch((thrown: unknown) => this.#retryInChunks(thrown));
      made.push(component);
      return component;
    };
    try {
      let components = await sendParts(source, upload, (body, _, signal) =>
        add(signal, (component, call) => uploadWhole(this.#api, component, body, call)),
      );
      while (components.length > maxSources) {
        const groups = Object.values(
          Object.groupBy(components, (_, i) => Math.floor(i / maxSources)),
        );
        components = await runParts(
          () => groups,
          upload,
          (group, _, signal) => add(signal, (each, call) => this.#compose(each, group!, call)),
        );
      }
      const composing = this.#compose(object, components, upload);
      return await untimed(upload, composing).catch((thrown: unknown) =>
        this.#retryInChunks(thrown),
      );
    } finally {
      await this.#delete(made, upload);
    }
  }

  #compose(object: NewObject, sourceObjects: readonly Component[], call: Call): Promise<Resource> {
    const { key, properties, acls, ifGenerationMatch } = object;
    const path = `${this.#api.pathOf(key, call)}/compose`;
    return acls.create(resourceOf(properties), call.operation, (destination, predefinedAcl) => {
      const query = {
        ifGenerationMatch,
        destinationPredefinedAcl: predefinedAcl,
        kmsKeyName: properties.SSEKMSKeyId,
      };
      const body = jsonBody({ destination, sourceObjects, deleteSourceObjects: true });
      return this.#api.json({ method: "POST", path, query, ...body }, call);
    });
  }

  /**
   * A policy may forbid the components, a server may lack the method, or a sweep may have deleted the
   * first components of a very slow upload. None of that says anything about the file.
   */
  #retryInChunks(thrown: unknown): never {
    if (!isRefusal(thrown) && !hasCode(thrown, "NotFound")) throw thrown;
    this.#verdict = { atMs: performance.now(), isSuitable: false };
    throw new WeirError("Busy", (thrown as Error).message, { outcome: "unknown", cause: thrown });
  }

  /** Deletes the components that no composition has deleted. The first failure leaves the rest to a sweep. */
  async #delete(components: readonly Component[], upload: PartOptions): Promise<void> {
    const { operation } = upload;
    const remove = ({ name, generation }: Component) => {
      const call = { operation, signal: timeoutSignal(deleteTimeoutMs) };
      // With `generation`, a versioned bucket keeps no version.
      const query = { generation, ifGenerationMatch: generation };
      return this.#api
        .send(
          { method: "DELETE", path: this.#api.pathOf(name!, call), query, acceptedStatus: 404 },
          call,
        )
        .then(discard);
    };
    const control = { ...upload, signal: undefined };
    await runParts(() => components, control, remove).catch(() => undefined);
  }
}

function componentPrefixOf(key: string): string {
  const directory = key.slice(0, key.lastIndexOf("/") + 1);
  return directory + temporaryPrefix + randomBytes(8).toString("hex");
}

function isStandard(storageClass = "STANDARD"): boolean {
  return ["STANDARD", "REGIONAL", "MULTI_REGIONAL"].includes(storageClass);
}
