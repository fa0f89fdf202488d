/** The schema of `worker.nats`. The docstrings are written for operators. */
import * as z from "zod";

/** The names of NATS servers, which are also valid as names of certificates. */
export const natsNamePattern = /^[\w.-]{1,64}$/;

function isNatsUrl(text: string): boolean {
  return /^nats:\/\/[^/?#@]+\/?$/.test(text) && URL.canParse(text);
}

export const natsSchema = z
  .strictObject({
    /** TCP port of the server that the worker starts, on `worker.host`. 0 selects a free port. */
    port: z.number().int().min(0).max(65535).default(0),
    /** Address at which clients and other workers reach the server. Default: where it listens. */
    url: z.string().refine(isNatsUrl, "expected nats://HOST:PORT").optional(),
    /**
     * Makes the worker use the server at `url` instead of starting one: a sidecar, or a server that
     * several workers share. Give the same name to `weir cert nats-config --name`.
     */
    externalName: z.string().regex(natsNamePattern).optional(),
  })
  .refine(({ url, externalName }) => url !== undefined || externalName === undefined, {
    path: ["url"],
    error: "expected nats://HOST:PORT, because externalName is set",
  });
