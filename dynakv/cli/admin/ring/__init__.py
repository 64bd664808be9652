"""`ring` show, plan, apply."""
