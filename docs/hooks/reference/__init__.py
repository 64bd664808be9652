"""The generators of the site's reference pages, which `generate_reference.py` calls.

Each module has a function `generate` that yields blocks of Markdown. To change a description, edit
the comment, docstring or help text in the code. `text.py` has the helpers that the modules share.
"""
