"""HTTP connectors: a polling source, a webhook sink and a search engine sink."""
