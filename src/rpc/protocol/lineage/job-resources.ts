/** The GPUs, partitions and images that workers offer, and whether they suit a job. Pure. */
import { type Infer, list, optional, struct, text } from "../../../lib/codec/schema.ts";
import { WeirError } from "../../../lib/errors.ts";
import { compileGlob } from "../../../lib/glob.ts";
import { imageName, maxJobGpus, partitionName } from "../../../lib/job-limits.ts";
import { quoted } from "../../../lib/truncate-text.ts";

export interface JobResources {
  readonly gpus?: number | undefined;
  readonly partition?: string | undefined;
  readonly image?: string | undefined;
}

export const resourceOffer = struct({
  /** The worker's `worker.engine`, if it has one. */
  engine: optional(text),
  /**
   * A key for each GPU that the worker assigns to its jobs. Workers that share a GPU have the same
   * key for it. Absent if the worker's engine assigns the GPUs.
   */
  gpus: optional(list(text)),
  partitions: list(text),
  /** The image of jobs that name none, and glob patterns for the other allowed ones. */
  defaultImage: optional(text),
  images: list(text),
});
export type ResourceOffer = Infer<typeof resourceOffer>;

export const noResources: ResourceOffer = {
  engine: undefined,
  gpus: [],
  partitions: [],
  defaultImage: undefined,
  images: [],
};

/** Returns why no worker could accept these values, or undefined if they are valid. */
export function validateResources({ gpus, partition, image }: JobResources): string | undefined {
  if (gpus !== undefined && gpus > maxJobGpus) {
    return `the job asks for ${gpus} GPUs, expected at most ${maxJobGpus}`;
  }
  if (partition !== undefined && !partitionName.test(partition)) {
    return `the job's partition is ${quoted(partition)}, expected one name of letters, digits and any of _.-`;
  }
  if (image !== undefined && !imageName.test(image)) {
    return `the job's image is ${quoted(image)}, expected a reference such as "python:3.15-slim"`;
  }
  return undefined;
}

export function allowsImage({ defaultImage, images }: ResourceOffer, image: string): boolean {
  return (
    image === defaultImage || images.some((each) => compileGlob(each, { isOfPaths: true })(image))
  );
}

/** An engine queues jobs for GPUs itself, so its worker counts as having any number. */
export function gpuCountOf({ gpus }: ResourceOffer): number {
  return gpus?.length ?? Infinity;
}

/**
 * Returns why a worker can never run a job, however long the job waits, and how to fix that. Returns
 * undefined if it can.
 */
export function shortfallOf(
  offer: ResourceOffer,
  { gpus = 0, partition, image }: JobResources,
): string | undefined {
  const { engine, partitions, defaultImage, images } = offer;
  if (partition !== undefined && !partitions.includes(partition)) {
    return engine === "slurm"
      ? `its partition "${partition}" is not allowed; the allowed partitions are ${listed(partitions)}. Hint: choose one with --partition, or have it added to worker.engine.partitions`
      : `it names the partition "${partition}", which needs a worker with Slurm as worker.engine. Hint: leave out --partition, or start such a worker`;
  }
  if (image !== undefined && !allowsImage(offer, image)) {
    return defaultImage === undefined
      ? `it names the image "${image}", which needs a worker with Kubernetes as worker.engine. Hint: leave out --image, or start such a worker`
      : `its image "${image}" is not allowed; the allowed images are ${listed([defaultImage, ...images])}. Hint: choose one with --image, or have it added to worker.engine.images`;
  }
  if (gpus <= gpuCountOf(offer)) return undefined;
  const need = `it needs ${gpus} ${gpus === 1 ? "GPU" : "GPUs"}`;
  return engine === "dask"
    ? `${need}, and Dask does not assign devices to tasks. Hint: use a worker with GPUs, Slurm or Kubernetes`
    : `${need}, and no available worker has more than ${gpuCountOf(offer)} for it. Hint: ask for fewer with --gpus, or start a worker that has enough (worker.jobGpus)`;
}

/**
 * Returns the shortfall of the closest offer, which can say what is allowed. Returns undefined if
 * one of the offers suffices, or if there is none.
 */
export function shortfallOfAll(
  offers: readonly ResourceOffer[],
  job: JobResources,
): string | undefined {
  if (offers.some((offer) => shortfallOf(offer, job) === undefined)) return undefined;
  const engine = job.partition === undefined ? job.image && "kubernetes" : "slurm";
  const scoreOf = (offer: ResourceOffer) =>
    engine === undefined ? gpuCountOf(offer) : Number(offer.engine === engine);
  const best = Math.max(...offers.map(scoreOf));
  const closest = offers.find((offer) => scoreOf(offer) === best);
  return closest && shortfallOf(closest, job);
}

/** @throws WeirError `NotSupported`, which lists what is allowed, if the offer does not suffice */
export function requireResources(offer: ResourceOffer, job: JobResources): void {
  const reason = shortfallOf(offer, job);
  if (reason !== undefined) throw new WeirError("NotSupported", `Cannot run the job: ${reason}`);
}

function listed(names: readonly string[]): string {
  return [...new Set(names)].map((each) => `"${each}"`).join(", ") || "none";
}
