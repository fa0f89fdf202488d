/**
 * Browser security for the gateway: blocks cross-site requests, and scripts inside users' files.
 */
import { isIP } from "node:net";
import { hostname as ownHostname } from "node:os";
import type { FastifyRequest } from "fastify";
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";

/**
 * Headers sent with every response. If a browser opens a user's HTML or SVG file, `sandbox` keeps
 * it from running scripts or acting with the gateway's origin.
 */
export const securityHeaders = {
  "content-security-policy": "default-src 'none'; frame-ancestors 'none'; sandbox allow-downloads",
  "x-content-type-options": "nosniff",
  "cross-origin-resource-policy": "same-origin",
  // Not `no-referrer`: browsers would then send `Origin: null` for the dashboard's own forms, which
  // would look like cross-site requests.
  "referrer-policy": "same-origin",
  "cache-control": "no-store",
} as const;

/** The Content-Security-Policy for the dashboard, which must load its own scripts and styles. */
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
 * Rejects cross-site requests and DNS rebinding. When authentication is off, any web page open in
 * the operator's browser could otherwise call the API.
 * @throws WeirError `NotPermitted`
 */
export function refuseForeignPages(
  { headers, host, hostname }: Pick<FastifyRequest, "headers" | "host" | "hostname">,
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
