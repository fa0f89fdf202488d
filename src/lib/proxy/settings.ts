/**
 * Chooses the forward proxy for a URL from `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`. The rules are
 * those that Kubernetes users know from Go. The cloud SDKs each have others, and none knows CIDR.
 *
 * Invariants
 * 1. Loopback, link-local and instance metadata addresses never use a proxy.
 * 2. A proxy's credentials appear only in `ForwardProxy.headers`, never in a URL or an error.
 */
import { BlockList, isIP } from "node:net";
import { unescape } from "node:querystring";

type Environment = Readonly<Record<string, string | undefined>>;
type Rule = (host: string, port: string) => boolean;

export interface ForwardProxy {
  /** The environment variable that names the proxy. */
  readonly variable: string;
  /** Undefined if the variable is invalid. That fails only the requests that need the proxy. */
  readonly url: URL | undefined;
  readonly headers: Readonly<Record<string, string>>;
}

/** Returns the proxy for `target`, or undefined to connect directly. */
export type ProxyChooser = (target: URL) => ForwardProxy | undefined;

const alwaysDirect = [
  ...["localhost", "127.0.0.0/8", "::1", "0.0.0.0"],
  ...["169.254.0.0/16", "fe80::/10", "fd00:ec2::/32", "fd20:ce::254", "metadata.google.internal"],
];

/** Each can move a metadata service of Google or Azure. The AWS SDK contacts its own directly. */
const metadataVariables = [
  ...["GCE_METADATA_HOST", "GCE_METADATA_IP"],
  ...["AZURE_POD_IDENTITY_AUTHORITY_HOST", "IDENTITY_ENDPOINT", "MSI_ENDPOINT"],
];

/** Returns undefined if no proxy is set. A lower-case variable wins unless it is empty. */
export function proxyChooserOf(env: Environment = process.env): ProxyChooser | undefined {
  const [plain, secure] = [proxyOf(env, "http_proxy"), proxyOf(env, "https_proxy")];
  if (plain === undefined && secure === undefined) return undefined;
  const rules = [
    ...alwaysDirect,
    ...metadataVariables.flatMap((name) => urlOf(env[name] ?? "")?.host ?? []),
    // Both lists apply, so that neither can send the other's hosts to the proxy.
    ...[env["no_proxy"], env["NO_PROXY"]].flatMap((list) => list?.match(/[^,\s]+/g) ?? []),
  ].map(ruleOf);
  return (target) => {
    const [host, port] = [bareHostOf(target.hostname), portOf(target)];
    if (rules.some((matches) => matches(host, port))) return undefined;
    return target.protocol === "https:" ? secure : plain;
  };
}

export function portOf({ port, protocol }: URL): string {
  return port || (protocol === "https:" ? "443" : "80");
}

/** Removes the brackets of an IPv6 address, or the final dot of a name. */
export function bareHostOf(host: string): string {
  return host.replace(/^\[|[\].]$/g, "");
}

function proxyOf(env: Environment, name: string): ForwardProxy | undefined {
  const variable = [name, name.toUpperCase()].find((each) => env[each]?.trim());
  if (variable === undefined) return undefined;
  const url = urlOf(env[variable]!.trim());
  // After an unescaped "/", "?" or "#" in a password, the credentials would pass for the host.
  const isValid = url && /^https?:$/.test(url.protocol) && url.href.endsWith(`${url.host}/`);
  if (!isValid) return { variable, url: undefined, headers: {} };
  const login = Buffer.from(unescape(`${url.username}:${url.password}`)).toString("base64");
  const headers = url.username || url.password ? { "proxy-authorization": `Basic ${login}` } : {};
  return { variable, url: new URL(url.origin), headers };
}

function urlOf(text: string): URL | undefined {
  const href = text.includes("://") ? text : `http://${text}`;
  return URL.canParse(href) ? new URL(href) : undefined;
}

/** Parses an entry of `NO_PROXY`. An invalid one matches nothing, since other programs share it. */
function ruleOf(entry: string): Rule {
  const [, pattern = entry, onlyPort] = /^(\[.*\]|[^:]*):(\d+)$/.exec(entry) ?? [];
  const matches = hostRuleOf(pattern.toLowerCase());
  return (host, port) => (onlyPort ?? port) === port && matches(host);
}

function hostRuleOf(pattern: string): (host: string) => boolean {
  if (pattern === "*") return () => true;
  const [, start = pattern, bits] = /^(.*)\/(\d+)$/.exec(pattern) ?? [];
  const address = bareHostOf(start);
  if (isIP(address) === 0) {
    const suffix = address.replace(/^\*?\.?/, ".");
    return (host) => `.${host}`.endsWith(suffix) && isIP(host) === 0;
  }
  const familyOf = (each: string) => (isIP(each) === 6 ? "ipv6" : "ipv4");
  const maxBits = isIP(address) === 6 ? 128 : 32;
  const prefix = Number(bits ?? maxBits);
  const subnet = new BlockList();
  if (prefix <= maxBits) subnet.addSubnet(address, prefix, familyOf(address));
  return (host) => isIP(host) !== 0 && subnet.check(host, familyOf(host));
}
