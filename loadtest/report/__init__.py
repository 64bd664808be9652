"""Result tables and charts."""
