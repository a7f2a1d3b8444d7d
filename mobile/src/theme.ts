// The colours of the app. They are those of the page in `dashboard/src/styles/colours.css`, whose
// contrast is tested there.

import { useColorScheme } from 'react-native';

import type { Theme } from '@dashboard/map/theme';

export const COLORS = {
  light: {
    page: '#f7f8fa',
    panel: '#ffffff',
    text: '#17202a',
    quiet: '#56616d',
    line: '#d9dee5',
    accent: '#0b6e57',
    onAccent: '#ffffff',
    accentSoft: '#dff1ec',
    bad: '#b3261e',
    badSoft: '#fbe9e7',
    risk: '#8a5a00',
  },
  dark: {
    page: '#12161c',
    panel: '#1a2028',
    text: '#e9eef4',
    quiet: '#a4b0bd',
    line: '#323c48',
    accent: '#4cc3a5',
    onAccent: '#0c1a17',
    accentSoft: '#1c3a35',
    bad: '#ff8b80',
    badSoft: '#3d2220',
    risk: '#f0bd5c',
  },
};

export const useTheme = (): Theme => (useColorScheme() === 'dark' ? 'dark' : 'light');
export const useColors = () => COLORS[useTheme()];
