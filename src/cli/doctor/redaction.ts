/**
 * Removes secrets from a support bundle: both the known credentials and any text that looks like a
 * secret. Weir does not log secrets itself, but its logs quote other programs that might.
 */
import { accessIn } from "../../lib/config/access.ts";
import type { Config } from "../../lib/config/config.ts";
import type { ConfigSearch } from "../../lib/config/find-config.ts";
import { withoutJobOutput } from "../../lib/job-output.ts";
import { withoutCredentials } from "../../rpc/protocol/credentials.ts";
import { certsLayout } from "../../security/tls/credentials.ts";
import { secretLines } from "../../lib/config/cluster-secret.ts";
import { readTextFile } from "../../lib/user-text.ts";

const mask = "[redacted]";
/**
 * Shorter secrets are not searched for, because a value such as `true` would match unrelated text.
 */
const minSecretLength = 6;
const secretWord =
  "(?:secret|passw(?:or)?d|token|jwt|signature|\\bsig|authorization|(?:secret|access|api|private|customer|account|storage|azure)[_-]?key(?:_?id)?)";
const secretName = new RegExp(`${secretWord}$`, "i");

/** Each pattern's first group is kept, and the rest of the match is masked. */
const patterns: readonly RegExp[] = [
  /()-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*-----|$)/gs,
  // JSON Web Tokens: users' tokens and NATS logins.
  /()(?<![\w-])eyJ[\w-]+\.[\w.-]+/g,
  /()\b(?:AKIA|ASIA)[A-Z0-9]{16}\b/g,
  // Google's access tokens.
  /()\bya29\.[\w.-]+/g,
  /(\b(?:Bearer|Basic) )[\w.~+/=-]{8,}/g,
  // The user information and the query of a URL.
  /(:\/\/)[^\s"/:@]{0,256}(?::[^\s"]{0,256})?(?=@)/g,
  /(:\/\/[^\s"?]{1,2048}\?)[^\s"\\]+/g,
  new RegExp(String.raw`(${secretWord}"?[:=] ?")(?:[^"\\\n]|\\.)+`, "gi"),
  new RegExp(String.raw`(${secretWord}(?:\\")?[:=] ?\\")[^"\\\n]+`, "gi"),
  new RegExp(String.raw`(${secretWord}(?:=|: ))(?:'[^'\n]*'|[^\s"\\&]+)`, "gi"),
];

/** Returns the credentials that are part of the configuration itself. */
export function secretsIn({
  master: { rootOptions },
  security: { token, oidc },
}: Config): string[] {
  const shown = withoutCredentials(rootOptions);
  const hidden = Object.entries(rootOptions).filter(([key]) => !(key in shown));
  return [token ?? "", oidc.clientSecret ?? "", ...hidden.map(([, value]) => value)].filter(
    isLongEnough,
  );
}

function isLongEnough(secret: string): boolean {
  return secret.length >= minSecretLength;
}

function secretFilesOf({ security, metrics }: Config): string[] {
  const { secretFile = certsLayout(security.certsDir).secret, tokenFile } = security;
  return [secretFile, tokenFile, metrics.tokenFile].flatMap((path) => {
    try {
      if (path === undefined) return [];
      const text = readTextFile(path);
      const access = accessIn({ path, text });
      return access ? [access.token ?? "", access.s3SecretAccessKey ?? ""] : secretLines(text);
    } catch {
      // Skip unreadable files. Client machines, for example, do not have the servers' secrets.
      return [];
    }
  });
}

export class Redactor {
  /** The strings to redact, longest first, because one secret may contain another. */
  readonly #secrets: readonly string[];

  constructor(config: Config | undefined, environment: ConfigSearch["environment"]) {
    const configured = config === undefined ? [] : [...secretsIn(config), ...secretFilesOf(config)];
    const variables = Object.keys(environment).filter((name) => secretName.test(name));
    this.#secrets = [...configured, ...variables.map((name) => environment[name] ?? "")]
      .filter(isLongEnough)
      .flatMap((each) => [each, JSON.stringify(each).slice(1, -1), encodeURIComponent(each)])
      .sort((a, b) => b.length - a.length);
  }

  text(text: string): string {
    const masked = this.#secrets.reduce((rest, secret) => rest.replaceAll(secret, mask), text);
    return patterns.reduce((rest, pattern) => rest.replace(pattern, `$1${mask}`), masked);
  }

  /** Serializes a value. Each string is redacted separately, so that the JSON stays valid. */
  json(value: unknown): string {
    const redact = (key: string, field: unknown) => {
      if (secretName.test(key)) return mask;
      return typeof field === "string" ? this.text(withoutJobOutput(field)) : field;
    };
    return `${JSON.stringify(value, redact, 2)}\n`;
  }
}
