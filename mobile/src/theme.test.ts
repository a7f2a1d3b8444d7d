import { readFileSync } from 'node:fs';

import { COLORS } from './theme';

it('the colours are those of the page, whose contrast is tested', () => {
  const styles = readFileSync('../dashboard/src/styles/colours.css', 'utf8');
  const blocks = { light: /:root \{([^}]*)\}/, dark: /:root\[data-theme='dark'\] \{([^}]*)\}/ };
  for (const theme of ['light', 'dark'] as const) {
    const [, block = ''] = blocks[theme].exec(styles) ?? [];
    for (const [name, color] of Object.entries(COLORS[theme])) {
      const variable = name.replace(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
      expect(block).toContain(`--${variable}: ${color};`);
    }
  }
});
