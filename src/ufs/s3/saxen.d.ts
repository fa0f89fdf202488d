/** The part of saxen that listing-document.ts uses. The package has no types. */
declare module "saxen" {
  export class Parser {
    on(event: "openTag" | "closeTag" | "cdata", listener: (value: string) => void): this;
    on(event: "text", listener: (text: string, decode: (text: string) => string) => void): this;
    on(event: "error", listener: (error: Error) => void): this;
    /** Returns the first error, if there is one. */
    parse(xml: string): Error | null;
  }
}
