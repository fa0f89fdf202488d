/** The GPUs, partitions and images that workers offer, and whether they suit a job. Pure. */
import { type Infer, list, optional, struct, text, unsigned } from "../../../lib/codec/schema.ts";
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
  /** The GPUs that the worker assigns to its jobs. Absent if its engine assigns them. */
  gpus: optional(unsigned()),
  partitions: list(text),
  /** The image of jobs that name none, and glob patterns for the other allowed ones. */
  defaultImage: optional(text),
  images: list(text),
});
export type ResourceOffer = Infer<typeof resourceOffer>;

export const noResources: ResourceOffer = {
  engine: undefined,
  gpus: 0,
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

/** Returns why a worker can never run a job, however long the job waits, or else undefined. */
export function shortfallOf(
  offer: ResourceOffer,
  { gpus = 0, partition, image }: JobResources,
): string | undefined {
  const { engine, partitions, defaultImage, images } = offer;
  if (partition !== undefined && !partitions.includes(partition)) {
    return engine === "slurm"
      ? `its partition "${partition}" is not allowed; the allowed partitions are ${listed(partitions)} (worker.engine.partitions)`
      : `it names the partition "${partition}", which needs a worker with Slurm as worker.engine`;
  }
  if (image !== undefined && !allowsImage(offer, image)) {
    return defaultImage === undefined
      ? `it names the image "${image}", which needs a worker with Kubernetes as worker.engine`
      : `its image "${image}" is not allowed; the allowed images are ${listed([defaultImage, ...images])} (worker.engine.images)`;
  }
  if (gpus <= (offer.gpus ?? Infinity)) return undefined;
  const need = `it needs ${gpus} ${gpus === 1 ? "GPU" : "GPUs"}`;
  return engine === "dask"
    ? `${need}, and Dask does not assign devices to tasks; use a worker with GPUs, Slurm or Kubernetes`
    : `${need}, and no available worker has more than ${offer.gpus!} for it (worker.jobGpus)`;
}

/** @throws WeirError `NotSupported`, which lists what is allowed, if the offer does not suffice */
export function requireResources(offer: ResourceOffer, job: JobResources): void {
  const reason = shortfallOf(offer, job);
  if (reason !== undefined) throw new WeirError("NotSupported", `Cannot run the job: ${reason}`);
}

function listed(names: readonly string[]): string {
  return [...new Set(names)].map((each) => `"${each}"`).join(", ") || "none";
}
