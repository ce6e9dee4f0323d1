"""Parsers for single cells and headings: text, numbers and timestamps."""
