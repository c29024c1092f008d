"""A print shop that uses one Larder server as its cache, task broker and file storage."""
