// Many calls of the API, a few at a time.

/** Browsers open six connections to a node. The live data of the page need some, too. */
const CALLS_MAX = 4;

/** The results of `work` for all items, in their order. After a failure, no more work begins. */
export async function forAll<T, R>(
  items: readonly T[],
  work: (item: T) => Promise<R>,
  onProgress: (done: number) => void = () => undefined,
): Promise<R[]> {
  const results: R[] = [];
  const failures: unknown[] = [];
  let [next, done] = [0, 0];
  const worker = async () => {
    while (next < items.length && !failures.length) {
      const at = next++;
      try {
        results[at] = await work(items[at]!);
        onProgress((done += 1));
      } catch (error) {
        failures.push(error);
      }
    }
  };
  await Promise.all(Array.from({ length: CALLS_MAX }, worker));
  if (failures.length) throw failures[0];
  return results;
}
