import 'maplibre-gl/dist/maplibre-gl.css';
import './styles.css';

import { QueryClientProvider } from '@tanstack/react-query';
import { createRoot } from 'react-dom/client';

import { queries } from './api/queries';
import { App } from './App';
import { continueSignIn } from './companySignIn';
import { joinOtherTabs } from './otherTabs';
import { continueSession } from './tab';

continueSession();
joinOtherTabs();
void continueSignIn().then(() =>
  createRoot(document.getElementById('root')!).render(
    <QueryClientProvider client={queries}>
      <App />
    </QueryClientProvider>,
  ),
);
