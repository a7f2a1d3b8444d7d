import { registerRootComponent } from 'expo';

import { App } from './src/App';
import { restore } from './src/account';

restore();
registerRootComponent(App);
