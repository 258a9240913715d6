//! Tests `pg_hba.conf` and `pg_ident.conf` lines from the settings: invalid lines are reported and
//! never applied.

use cluster_postgres::AccessLines;

use crate::place::{Server, on_every_major};

fn lines(hba: &str, ident: &str) -> AccessLines {
    let one = |key: &str, line: &str| vec![(key.to_owned(), line.to_owned())];
    AccessLines {
        hba: one("hba.10", hba),
        ident: one("ident.10", ident),
    }
}

#[test]
fn invalid_access_rules_never_replace_valid_ones() {
    on_every_major(|bin| async move {
        let a = Server::new(&bin, "a").await?;
        a.bootstrap().await?;
        a.postgres.open_gate().await?;
        let good = lines("local all mallory reject", "people /^(.*)@x$ \\1");
        let bad = lines("local all all no_such_method", "people /( bob");
        let nothing = Vec::<String>::new();
        assert_eq!(a.postgres.access_problems(&good).await?, nothing);
        let problems = a.postgres.access_problems(&bad).await?;
        assert_eq!(problems.len(), 2, "{problems:?}");
        assert!(problems[0].starts_with("hba.10: ") && problems[0].contains("no_such_method"));
        assert!(problems[1].starts_with("ident.10: "), "{problems:?}");
        let mallory = "SELECT count(*) FROM pg_hba_file_rules WHERE 'mallory' = ANY(user_name)";
        assert_eq!(
            a.number(mallory).await?,
            0,
            "validation must not apply the lines"
        );

        let set = |access: &AccessLines| {
            let access = access.clone();
            a.postgres.edit_config(|inputs| inputs.access = access)
        };
        set(&good).await?;
        assert_eq!(a.number(mallory).await?, 1);
        assert_eq!(
            a.postgres.config().refusal(&a.postgres.config().inputs()),
            None
        );
        set(&bad).await?;
        assert_eq!(
            a.number(mallory).await?,
            1,
            "the last valid lines must stay"
        );
        let refusal = a
            .postgres
            .config()
            .refusal(&a.postgres.config().inputs())
            .expect("the rejection is reported");
        assert_eq!(refusal.parameters[0].name, "hba.10");
        assert_eq!(
            refusal.parameters[0].kept.as_deref(),
            Some("local all mallory reject")
        );
        // A start does not use the lines from the settings, so the daemon can connect whatever they
        // contain.
        a.stop().await?;
        a.start().await?;
        a.postgres.open_gate().await?;
        assert_eq!(a.number(mallory).await?, 0);
        set(&good).await?;
        set(&bad).await?;
        assert_eq!(a.number(mallory).await?, 1);
        Ok(())
    });
}
