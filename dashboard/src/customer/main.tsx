// The page of a customer's link. It has no session and no service worker, and uses no part of /api.

import 'maplibre-gl/dist/maplibre-gl.css';
import '../styles.css';
import './customer.css';

import { createRoot } from 'react-dom/client';

import { CustomerPage } from './CustomerPage';

// Another link in the same tab differs only in its fragment, which loads no page.
addEventListener('hashchange', () => location.reload());
createRoot(document.getElementById('root')!).render(
  <CustomerPage token={location.hash.slice(1)} />,
);
