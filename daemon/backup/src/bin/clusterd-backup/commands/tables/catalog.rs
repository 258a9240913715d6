//! Finds the requested tables in the temporary copy, and prepares them there for `pg_dump`.

use anyhow::{Context, Result, bail, ensure};
use tokio_postgres::Client;
use tokio_postgres::types::Oid;

/// A table with its partitions and children, and why each cannot be restored.
const FAMILY: &str = "
WITH RECURSIVE family(oid) AS (SELECT $1::oid UNION SELECT inhrelid FROM pg_inherits JOIN family ON inhparent = family.oid)
SELECT oid, oid::regclass::text, CASE
    WHEN relkind NOT IN ('r', 'p') THEN 'is not an ordinary or partitioned table'
    WHEN oid IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e')
        THEN 'belongs to an extension, so read it in a sandbox'
    WHEN relkind = 'r' AND relpersistence <> 'p' THEN 'is unlogged, so no backup has its rows' END
FROM family JOIN pg_class USING (oid)";

const IS_HYPERTABLE: &str = "
SELECT FROM _timescaledb_catalog.hypertable WHERE to_regclass(format('%I.%I', schema_name, table_name))::oid = $1";

/// The names that tables need for themselves, their indexes and their sequences.
const NAMES: &str = "
SELECT oid::regclass::text FROM pg_class WHERE oid = ANY ($1) OR oid IN (
    SELECT indexrelid FROM pg_index WHERE indrelid = ANY ($1)
    UNION SELECT objid FROM pg_depend JOIN pg_sequence ON seqrelid = objid
    WHERE classid = 'pg_class'::regclass AND refclassid = classid AND refobjid = ANY ($1))";

/// What `DROP … CASCADE` removes besides the objects that are dumped with the tables. `$2` has the schemas
/// that still exist.
const DEPENDENTS: &str = "
WITH RECURSIVE edge AS (
    SELECT CASE WHEN ev_class IS NULL THEN classid ELSE 'pg_class'::regclass::oid END AS class, coalesce(ev_class, objid) AS id,
        objsubid AS sub, refclassid, refobjid, refobjsubid,
        deptype <> 'n' AND classid NOT IN ('pg_publication_rel'::regclass, 'pg_statistic_ext'::regclass) AS is_part
    FROM pg_depend LEFT JOIN pg_rewrite view ON classid = view.tableoid AND objid = view.oid AND rulename = '_RETURN'
), dumped(class, id) AS (
    SELECT 'pg_class'::regclass::oid, unnest($1::oid[])
    UNION SELECT edge.class, edge.id FROM edge JOIN dumped ON (refclassid, refobjid) = (dumped.class, dumped.id) WHERE is_part
), removed(class, id, sub, is_part) AS (
    SELECT class, id, 0, true FROM dumped
    UNION SELECT class, id, 0, false FROM edge JOIN pg_namespace n ON (refclassid, refobjid) = (n.tableoid, n.oid)
        WHERE class::regclass::text IN ('pg_default_acl', 'pg_publication_namespace') AND nspname <> ALL ($2::text[])
        AND n.oid IN (SELECT relnamespace FROM pg_class WHERE oid = ANY ($1))
    UNION SELECT edge.class, edge.id, edge.sub, edge.is_part FROM edge
        JOIN removed ON (refclassid, refobjid) = (removed.class, removed.id) AND removed.sub IN (0, refobjsubid)
)
SELECT DISTINCT pg_describe_object(class, id, sub) FROM removed
WHERE NOT is_part AND (class, id) NOT IN (TABLE dumped)
    AND (class, id) NOT IN (SELECT tableoid, oid FROM pg_constraint WHERE conparentid <> 0)
ORDER BY 1";

/// The links to parents outside the tables, and then the foreign keys. A partitioned table cannot have
/// a foreign key that is `NOT VALID`.
const LINKS: &str = "
SELECT 1, format('the link of %s to its parent %s', c.oid::regclass, inhparent::regclass),
    CASE WHEN relispartition
    THEN format('ALTER TABLE %s ATTACH PARTITION %s %s', inhparent::regclass, c.oid::regclass, pg_get_expr(relpartbound, c.oid))
    ELSE format('ALTER TABLE %s INHERIT %s', c.oid::regclass, inhparent::regclass) END, NULL
FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid WHERE inhrelid = ANY ($1) AND inhparent <> ALL ($1)
UNION ALL SELECT 2, format('the foreign key %I of %s', conname, conrelid::regclass),
    format('ALTER TABLE %s ADD CONSTRAINT %I %s%s', conrelid::regclass, conname, pg_get_constraintdef(k.oid), CASE WHEN later THEN ' NOT VALID' END),
    CASE WHEN later THEN format('ALTER TABLE %s VALIDATE CONSTRAINT %I', conrelid::regclass, conname) END
FROM pg_constraint k JOIN pg_class c ON c.oid = conrelid, LATERAL (SELECT convalidated AND relkind = 'r') AS _(later)
WHERE contype = 'f' AND conparentid = 0 AND conrelid = ANY ($1)
ORDER BY 1, 2";

/// Removes those links, and the foreign keys that would prevent that.
const UNLINK: &str = "
WITH related(oid) AS (SELECT unnest($1::oid[]) UNION SELECT relid::oid FROM unnest($1::oid[]) own, pg_partition_ancestors(own))
SELECT 1, format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname) FROM pg_constraint
WHERE contype = 'f' AND conparentid = 0 AND (conrelid IN (TABLE related) OR confrelid IN (TABLE related))
UNION ALL SELECT 2, format(CASE WHEN relispartition THEN 'ALTER TABLE %2$s DETACH PARTITION %1$s' ELSE 'ALTER TABLE %s NO INHERIT %s' END,
    c.oid::regclass, inhparent::regclass)
FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid WHERE inhrelid = ANY ($1) AND inhparent <> ALL ($1)
ORDER BY 1";

/// For each schema of the tables: the statements that move them to the schema with the suffix `$2`, and
/// one that creates that schema with the same owner unless it exists. Only without a suffix does it get the
/// same privileges.
const SCHEMAS: &str = "
SELECT format('CREATE SCHEMA IF NOT EXISTS %I', name)
        || ARRAY(SELECT format('ALTER TABLE %s SET SCHEMA %I', oid::regclass, name) FROM pg_class WHERE oid = ANY ($1) AND relnamespace = n.oid),
    format(E'DO %L;\\n', format('BEGIN IF pg_catalog.to_regnamespace(%L) IS NULL THEN CREATE SCHEMA %2$I; ALTER SCHEMA %2$I OWNER TO %s; %s END IF; END',
        quote_ident(name), name, nspowner::regrole,
        (SELECT string_agg(format('GRANT %s ON SCHEMA %I TO %s;', privilege_type, name, coalesce(nullif(grantee, 0)::regrole::text, 'PUBLIC')), ' ')
         FROM aclexplode(nspacl) WHERE $2::text IS NULL)))
FROM pg_namespace n, LATERAL (SELECT coalesce(
    CASE WHEN octet_length(nspname) <= 38 THEN nspname::text ELSE n.oid::text END || $2::text, nspname::text)) AS _(name)
WHERE n.oid IN (SELECT relnamespace FROM pg_class WHERE oid = ANY ($1))";

/// The columns that can refer to large objects, and a query for each that counts those.
const LARGE_OBJECTS: &str = "
WITH RECURSIVE reference(type) AS (SELECT 'oid'::regtype::oid UNION SELECT oid FROM pg_type JOIN reference ON typbasetype = type)
SELECT format('%s.%I', attrelid::regclass, attname),
    format('SELECT count(*) FROM pg_largeobject_metadata WHERE oid IN (SELECT %I FROM ONLY %s)', attname, attrelid::regclass)
FROM pg_attribute WHERE attrelid = ANY ($1) AND attnum > 0 AND atttypid IN (TABLE reference) ORDER BY 1";

/// A superuser's session in the copy.
pub struct Source(pub Client);

/// A requested table.
pub struct Family {
    pub root: Oid,
    /// Its qualified name at the target.
    pub name: String,
    /// Itself, and its partitions and children at all levels.
    members: Vec<Oid>,
}

/// A tie between a restored table and another one.
pub struct Link {
    /// Without it, the parent lacks the table's rows.
    pub is_to_parent: bool,
    pub description: String,
    pub add: String,
    pub validate: Option<String>,
}

fn members(families: &[Family]) -> Vec<Oid> {
    families.iter().flat_map(|it| it.members.clone()).collect()
}

impl Source {
    /// Resolves the names by the database's `search_path`. Afterwards, every name is printed with its schema.
    pub async fn families(&self, names: &[String]) -> Result<Vec<Family>> {
        let mut roots = Vec::new();
        for name in names {
            let found = self
                .0
                .query_one("SELECT pg_catalog.to_regclass($1)::pg_catalog.oid", &[name])
                .await?;
            let root: Option<Oid> = found.get(0);
            roots.push(root.with_context(|| {
                format!(
                    "there is no table {name} (check the time and --database, or add its schema)"
                )
            })?);
        }
        // The database's event triggers must not run.
        self.0.batch_execute("SET search_path = pg_catalog; SET session_replication_role = replica; SET lock_timeout = 0").await?;
        let mut families: Vec<Family> = Vec::new();
        for root in roots {
            let family = self.family(root).await?;
            if !members(&families).contains(&root) {
                families.retain(|other| !family.members.contains(&other.root));
                families.push(family);
            }
        }
        Ok(families)
    }

    async fn family(&self, root: Oid) -> Result<Family> {
        let (name, mut members) = (self.name_of(root).await?, Vec::new());
        for row in self.0.query(FAMILY, &[&root]).await? {
            if let Some(problem) = row.get::<_, Option<&str>>(2) {
                bail!("{} {problem}", row.get::<_, &str>(1));
            }
            members.push(row.get(0));
        }
        let timescale = "SELECT FROM pg_extension WHERE extname = 'timescaledb'";
        ensure!(
            self.0.query(timescale, &[]).await?.is_empty()
                || self.0.query(IS_HYPERTABLE, &[&root]).await?.is_empty(),
            "{name} is a hypertable, which only a copy that preloads TimescaleDB can read"
        );
        Ok(Family {
            root,
            name,
            members,
        })
    }

    pub async fn name_of(&self, table: Oid) -> Result<String> {
        Ok(self
            .0
            .query_one("SELECT $1::oid::regclass::text", &[&table])
            .await?
            .get(0))
    }

    /// The client encoding that can carry all data, and names in UTF-8.
    pub async fn encoding(&self) -> Result<String> {
        let query =
            "SELECT CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END";
        Ok(self.0.query_one(query, &[]).await?.get(0))
    }

    /// Whether the running server uses any name that the family needs.
    pub async fn is_taken(&self, family: &Family, live: &Client) -> Result<bool> {
        let names = self.0.query(NAMES, &[&family.members]).await?;
        let names: Vec<&str> = names.iter().map(|row| row.get(0)).collect();
        let query = "SELECT pg_catalog.count(pg_catalog.to_regclass(name)) FROM pg_catalog.unnest($1::pg_catalog.text[]) name";
        Ok(live.query_one(query, &[&names]).await?.get::<_, i64>(0) > 0)
    }

    pub async fn dependents(&self, families: &[Family], live: &Client) -> Result<Vec<String>> {
        let query = "SELECT ARRAY(SELECT nspname::pg_catalog.text FROM pg_catalog.pg_namespace)";
        let schemas: Vec<String> = live.query_one(query, &[]).await?.get(0);
        let rows = self
            .0
            .query(DEPENDENTS, &[&members(families), &schemas])
            .await?;
        Ok(rows.iter().map(|row| row.get(0)).collect())
    }

    /// Describes the large objects that the rows refer to. They are not part of a table.
    pub async fn large_objects(&self, families: &[Family]) -> Result<Vec<String>> {
        let mut found = Vec::new();
        for row in self.0.query(LARGE_OBJECTS, &[&members(families)]).await? {
            let (column, query): (&str, &str) = (row.get(0), row.get(1));
            let count: i64 = self.0.query_one(query, &[]).await?.get(0);
            if count > 0 {
                found.push(format!(
                    "the large objects that {column} refers to ({count})"
                ));
            }
        }
        Ok(found)
    }

    /// The statement that admits the present owner of a table to the schema of its copy. Others stay out,
    /// because the copy has grants and policies that may have been tightened since.
    pub async fn admit_owner(&self, family: &Family, live: &Client) -> Result<String> {
        let query = "SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = $1";
        let schema: String = self.0.query_one(query, &[&family.root]).await?.get(0);
        let query = "SELECT relowner::pg_catalog.regrole::pg_catalog.text FROM pg_catalog.pg_class \
            WHERE oid OPERATOR(pg_catalog.=) pg_catalog.to_regclass($1)";
        let owner = live.query_opt(query, &[&family.name]).await?;
        Ok(owner.map_or_default(|owner| {
            let owner: &str = owner.get(0);
            format!("GRANT USAGE ON SCHEMA {schema} TO {owner};\n")
        }))
    }

    pub async fn links(&self, families: &[Family]) -> Result<Vec<Link>> {
        let rows = self.0.query(LINKS, &[&members(families)]).await?;
        let link = |row: &tokio_postgres::Row| Link {
            is_to_parent: row.get::<_, i32>(0) == 1,
            description: row.get(1),
            add: row.get(2),
            validate: row.get(3),
        };
        Ok(rows.iter().map(link).collect())
    }

    pub async fn unlink(&self, families: &[Family]) -> Result<()> {
        for row in self.0.query(UNLINK, &[&members(families)]).await? {
            self.0.batch_execute(row.get(1)).await?;
        }
        Ok(())
    }

    /// Moves the tables to schemas with this suffix, if there is one. Returns the statements that create
    /// their schemas in the running server.
    pub async fn place(&self, families: &[Family], suffix: Option<&str>) -> Result<String> {
        let mut script = String::new();
        for row in self
            .0
            .query(SCHEMAS, &[&members(families), &suffix])
            .await?
        {
            for statement in row
                .get::<_, Vec<&str>>(0)
                .into_iter()
                .filter(|_| suffix.is_some())
            {
                self.0.batch_execute(statement).await?;
            }
            script += row.get(1);
        }
        Ok(script)
    }

    /// The qualified name of each member, and its own rows.
    pub async fn count(&self, family: &Family) -> Result<Vec<(String, u64)>> {
        let mut counted = Vec::new();
        for table in &family.members {
            let name = self.name_of(*table).await?;
            let row = self
                .0
                .query_one(&format!("SELECT count(*) FROM ONLY {name}"), &[])
                .await?;
            counted.push((name, row.get::<_, i64>(0).unsigned_abs()));
        }
        Ok(counted)
    }
}
