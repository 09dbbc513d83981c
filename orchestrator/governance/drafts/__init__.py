"""Tasks that an admin drafts in a form, and the base models that are offered for them."""
