import 'maplibre-gl/dist/maplibre-gl.css';
import './styles.css';

import { createRoot } from 'react-dom/client';

import { App } from './App';
import { continueSignIn } from './companySignIn';
import { joinOtherTabs } from './otherTabs';
import { continueSession } from './tab';

continueSession();
joinOtherTabs();
void continueSignIn().then(() => createRoot(document.getElementById('root')!).render(<App />));
