/** Defences against hostile web pages and hostile file contents. */
import { isIP } from "node:net";
import { hostname as ownHostname } from "node:os";
import type { FastifyRequest } from "fastify";
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";

/** Sent with every response. `sandbox` denies a stored HTML or SVG file scripts and our origin. */
export const securityHeaders = {
  "content-security-policy": "default-src 'none'; frame-ancestors 'none'; sandbox allow-downloads",
  "x-content-type-options": "nosniff",
  "cross-origin-resource-policy": "same-origin",
  // With `no-referrer`, browsers would send `Origin: null` with the dashboard's own forms.
  "referrer-policy": "same-origin",
  "cache-control": "no-store",
} as const;

/** Replaces the default policy for the dashboard's own files. */
export const dashboardPolicy = [
  "default-src 'none'",
  "script-src 'self'",
  "style-src 'self'",
  "img-src 'self' data:",
  "font-src 'self'",
  "connect-src 'self'",
  "form-action 'self'",
  "base-uri 'none'",
  "frame-ancestors 'none'",
].join("; ");

/**
 * Refuses cross-site requests and DNS rebinding. Without tokens, any page that the operator's
 * browser opens could otherwise use the API.
 * @throws WeirError `NotPermitted`
 */
export function refuseForeignPages(
  { headers, host, hostname }: FastifyRequest,
  settings: Config["gateway"],
): void {
  const name = hostname.toLowerCase().replace(/^\[|\]$/g, "");
  const allowed = ["localhost", ownHostname(), settings.host, ...settings.allowedHosts];
  if (isIP(name) === 0 && !allowed.some((each) => each.toLowerCase() === name)) {
    throw new WeirError(
      "NotPermitted",
      `Cannot serve the host name "${name}" without authentication. ` +
        "Hint: use an IP address, or add the name to gateway.allowedHosts",
    );
  }
  const { origin, "sec-fetch-site": site = "none" } = headers;
  const isOwnOrigin = [undefined, `http://${host}`, `https://${host}`].includes(origin);
  if (!isOwnOrigin || (site !== "none" && site !== "same-origin")) {
    throw new WeirError("NotPermitted", "Cannot serve the request: it comes from another site");
  }
}
