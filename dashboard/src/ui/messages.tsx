// Errors as people see them.

export const messageOf = (problem: unknown): string =>
  problem instanceof Error ? problem.message : String(problem);

/** Shows an error, and lets screen readers say it. */
export function ErrorText({ text }: { text: string | undefined }) {
  if (!text) return null;
  return (
    <p className="error" role="alert">
      {text}
    </p>
  );
}

/** Technical details as the node has written them, apart from the translated sentences. */
export function NodeWords({ texts }: { texts: string[] }) {
  return texts.map((text) => (
    <samp key={text} lang="en">
      {text}
    </samp>
  ));
}
